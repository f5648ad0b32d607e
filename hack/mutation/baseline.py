"""Records which tests execute each line without a mutant, and selects a mutant's tests from that."""

import ast
import json
import re
import shutil
from collections import defaultdict
from collections.abc import Iterable, Sequence

from coverage import Coverage, CoverageData

from . import sandbox
from .checkout import MutationError
from .sandbox import COPY, ROOT, STATE, STATE_INSIDE, WORK

DURATIONS = WORK / "durations.json"  # is written last, and so marks a complete baseline
NEAREST_FILES = 3
BATCH_SECONDS = 30


def measure(paths: Iterable[str], arguments: Sequence[str]) -> dict[str, float]:
    """Records the coverage of these source files, and returns the duration of each test that passes."""
    shutil.rmtree(STATE, ignore_errors=True)
    (STATE / "children").mkdir(parents=True)
    include = ",".join(str(ROOT / path) for path in paths)
    common = f"[run]\ncore = ctrace\ndisable_warnings = no-data-collected\ninclude = {include}\n"
    (STATE / "pytest.ini").write_text(f"{common}data_file = {STATE_INSIDE}/coverage\n")
    children = f"data_file = {STATE_INSIDE}/children/coverage\nparallel = true\ncontext = $MUTATION_TEST\n"
    (STATE / "children.ini").write_text(common + children)
    coverage_options = ("--cov", f"--cov-config={STATE_INSIDE}/pytest.ini", "--cov-context=test", "--cov-report=")
    run = sandbox.run_baseline([*coverage_options, *arguments])
    (WORK / "baseline.log").write_text(run.output, "utf-8")
    if run.exit_code not in (0, 1) or not run.seconds:
        raise MutationError(f"no test passes even without a mutant; check TESTS, and pytest's output:\n{run.output}")
    if run.failed:
        print(f"ignoring {len(run.failed)} tests that fail without a mutant; see {WORK}/baseline.log")
    combined = Coverage(data_file=str(STATE / "coverage"), config_file=False)
    combined.load()
    combined.combine([str(STATE / "children")])
    combined.save()
    if not any(combined.get_data().measured_contexts()):
        raise MutationError("the coverage data has no test that executes these modules; select other TESTS")
    return run.seconds


def select_tests(path: str, line: int) -> list[list[str]]:
    """Returns up to two batches of the tests that execute a line's statement.

    The first batch comes from the test files that cover most of the module. Thousands of tests execute some lines, so a
    batch has only the fastest tests that fit into `BATCH_SECONDS`.
    """
    seconds = json.loads(DURATIONS.read_text())
    coverage = CoverageData(str(STATE / "coverage"))
    coverage.read()
    statement = _statement_lines((COPY / path).read_text("utf-8"), line)
    reaching: set[str] = set()
    covered: dict[str, set[int]] = defaultdict(set)
    for number, contexts in coverage.contexts_by_lineno(str(ROOT / path)).items():
        tests = {re.sub(r"\|(setup|run|teardown)$", "", context) for context in contexts} & seconds.keys()
        for test in tests:
            covered[_file_of(test)].add(number)
        if statement is None or number in statement:
            reaching |= tests
    nearest = sorted(set(map(_file_of, reaching)), key=lambda file: (-len(covered[file]), file))[:NEAREST_FILES]
    batches: list[list[str]] = [[], []]
    spent = [0.0, 0.0]
    for test in sorted(reaching, key=lambda test: (seconds[test], test)):
        batch = 0 if _file_of(test) in nearest else 1
        if spent[batch] < BATCH_SECONDS:
            batches[batch].append(test)
            spent[batch] += seconds[test]
    # Grouped by file, so that module fixtures are set up once.
    return [sorted(batch, key=_file_of) for batch in batches if batch]


def _statement_lines(source: str, line: int) -> range | None:
    """Returns the lines of the enclosing statement, or None outside functions, where any test may see a change."""
    statements = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.stmt))
    around = [node for node in statements if node.lineno <= line <= (node.end_lineno or 0)]  # the outermost first
    if not any(isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) for node in around):
        return None
    return range(around[-1].lineno, (around[-1].end_lineno or 0) + 1)


def _file_of(test: str) -> str:
    return test.partition("::")[0]
