"""Plants small faults in the modules that decide on a promise, and reports those that the quick tests miss.

    python hack/mutants.py [--sample 200] [--seed 0]

Cosmic Ray makes the mutants. They are tried in a copy of the checkout in build/mutants, each with the tests that
execute its statement. The results are kept there, so an interrupted run goes on where it has stopped, and a larger
sample goes on from a smaller one. Remove that folder to try code or tests that have changed since.
"""

from __future__ import annotations

import argparse
import ast
import contextlib
import difflib
import json
import os
import random
import shutil
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from cosmic_ray import plugins
from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from coverage import CoverageData

ROOT = Path(__file__).resolve().parents[1]
WORK = ROOT / "build/mutants"
COPY = WORK / "checkout"
BASELINE = WORK / "baseline.json"
RESULTS = WORK / "results.json"

# Name no module that sends signals or removes files: its mutants would do that to this machine.
AGENT = "operator/umbel_operator/agent"
MODULES = {
    "policy": [f"{AGENT}/decisions/policy.py", f"{AGENT}/decisions/terms.py"],
    "approvals": [f"{AGENT}/approvals/queue.py", f"{AGENT}/approvals/counting.py", f"{AGENT}/decisions/series.py"],
    "stopping": [f"{AGENT}/upkeep/stopping.py", f"{AGENT}/decisions/time_limit.py"],
    "confinement": [f"{AGENT}/confinement/findings.py", f"{AGENT}/confinement/additions.py"],
    "budgets": ["runtime/umbel/rounds/budget.py", f"{AGENT}/decisions/ledger.py", f"{AGENT}/privacy/granting.py"],
    "thresholds": ["runtime/umbel/manifest/thresholds.py", "runtime/umbel/analytics/suppression.py"],
    "trials": [f"{AGENT}/storage/shared_trials.py", f"{AGENT}/backends/kubernetes/abandoned_snapshots.py"],
}
TESTS = [
    "tests/unit/operator/agent",
    "tests/agent/test_decisions.py",
    "tests/unit/rounds/test_budget.py",
    "tests/unit/rounds/test_initial_evaluation.py",
    "tests/unit/analytics/test_suppression.py",
]
QUICK = "not (process or frameworks or api or cluster or slurm or system)"
TEST_SECONDS = 60  # a mutant can make a loop endless

KILLED, TIMED_OUT, SURVIVED, NOT_REACHED = "killed", "timed out", "survived", "not reached"


class Module(NamedTuple):
    """A module without a fault, and the tests that execute each of its lines."""

    source: str
    tests_by_line: list[list[str]]


class Mutant(NamedTuple):
    """``occurrence``: which of the places that Cosmic Ray's ``operator`` can change in the module."""

    path: str
    line: int
    operator: str
    occurrence: int

    @property
    def name(self) -> str:
        return f"{self.path}:{self.line} {self.operator} {self.occurrence}"

    def apply(self, source: str) -> str:
        return str(mutate_code(source, plugins.get_operator(self.operator)(), self.occurrence))


def run_pytest(*arguments: str, is_mutated: bool = False) -> subprocess.CompletedProcess[str]:
    """Runs quick tests in the copy, whose packages come before the installed ones."""
    environment = os.environ | {"PYTHONPATH": f"{COPY}/runtime{os.pathsep}{COPY}/operator"}
    if is_mutated:  # Python takes two files of the same size and second for the same
        environment["PYTHONDONTWRITEBYTECODE"] = "1"
    command = [sys.executable, "-m", "pytest", "-q", "--tb=line", f"--timeout={TEST_SECONDS}", "-m", QUICK, *arguments]
    return subprocess.run(command, cwd=COPY, env=environment, capture_output=True, text=True)


def measure_baseline() -> dict[str, Module]:
    """Copies the checkout, and notes which tests execute each line. Tests that fail without a fault are left out."""
    shutil.rmtree(WORK, ignore_errors=True)
    generated = shutil.ignore_patterns(".git", ".venv", ".*_cache", ".hypothesis", "build", "dist", "runs")
    shutil.copytree(ROOT, COPY, symlinks=True, ignore=generated)
    paths = [path for topic in MODULES.values() for path in topic]
    (COPY / ".coveragerc").write_text(f"[run]\ncore = ctrace\ninclude = {','.join(paths)}\n")
    ended = run_pytest("--cov", "--cov-context=test", "--cov-report=", *TESTS)
    if ended.returncode not in (0, 1):
        sys.exit(f"{ended.stdout}{ended.stderr}The tests cannot run even without a mutant, for the reason above.")
    last_failed = COPY / ".pytest_cache/v/cache/lastfailed"
    failing = set(map(name_function, json.loads(last_failed.read_text()) if ended.returncode else ()))
    for test in sorted(failing):
        print(f"left out, since it fails without a mutant: {test}")

    coverage = CoverageData(str(COPY / ".coverage"))
    coverage.read()
    modules = {}
    for path in paths:
        source = (COPY / path).read_text()
        contexts = coverage.contexts_by_lineno(str(COPY / path))
        lines = range(1, source.count("\n") + 1)
        reaching = [{name_function(context) for context in contexts.get(line, ()) if context} for line in lines]
        modules[path] = Module(source, [sorted(tests - failing) for tests in reaching])
    return modules


def name_function(test: str) -> str:
    """Drops a test's parameters, and the phase that pytest-cov appends."""
    return test.partition("[")[0].partition("|")[0]


def list_places(path: str, source: str) -> Iterator[list[Mutant]]:
    """Yields the mutants of each place in a module. Annotations are left out, since nothing executes them."""
    fields = (getattr(node, name, None) for node in ast.walk(ast.parse(source)) for name in ("annotation", "returns"))
    annotations = [((it.lineno, it.col_offset), (it.end_lineno, it.end_col_offset)) for it in fields if it]
    nodes = list(ast_nodes(get_ast(source)))
    places = defaultdict(list)
    for name in sorted(plugins.operator_names()):
        operator_class = plugins.get_operator(name)
        if operator_class.arguments():  # these replace variables that a user has to name
            continue
        operator = operator_class()
        spans = (span for node in nodes for span in operator.mutation_positions(node))
        for occurrence, (start, end) in enumerate(spans):
            if not any(first <= start < last for first, last in annotations):
                places[start, end].append(Mutant(path, start[0], name, occurrence))
    yield from places.values()


def draw_mutants(modules: dict[str, Module], seed: int) -> list[Mutant]:
    """Returns one mutant for each place, in a random order. Otherwise a `+` would count as much as eleven `and`."""
    generator = random.Random(seed)
    mutants = [generator.choice(place) for path in modules for place in list_places(path, modules[path].source)]
    generator.shuffle(mutants)
    return mutants


def select_tests(module: Module, line: int) -> list[str]:
    """Returns the tests that execute the line's statement. Outside of a function, any test of the module may see it."""
    statements = (node for node in ast.walk(ast.parse(module.source)) if isinstance(node, ast.stmt))
    around = [node for node in statements if node.lineno <= line <= (node.end_lineno or 0)]  # the outermost first
    lines = module.tests_by_line
    if any(isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) for node in around):
        lines = lines[around[-1].lineno - 1 : around[-1].end_lineno]
    return sorted({test for tests in lines for test in tests})


def write_module(path: str, source: str) -> None:
    file = COPY / path
    file.write_text(source)
    for compiled in file.parent.glob(f"__pycache__/{file.stem}.*"):
        compiled.unlink()


def try_mutant(mutant: Mutant, modules: dict[str, Module]) -> str:
    """Returns its outcome."""
    module = modules[mutant.path]
    # A test that executes few lines fails at once, while one of a whole agent may wait for what never comes.
    lines_of = Counter(test for other in modules.values() for tests in other.tests_by_line for test in tests)
    tests = sorted(select_tests(module, mutant.line), key=lambda test: lines_of[test])
    if not tests:
        return NOT_REACHED
    write_module(mutant.path, mutant.apply(module.source))
    try:
        ended = run_pytest("--exitfirst", *tests, is_mutated=True)
    finally:
        write_module(mutant.path, module.source)
    if ended.returncode == 0:
        return SURVIVED
    # Only a failed test or import kills a mutant. An interrupted pytest says nothing about it.
    if not any(line.startswith(("FAILED ", "ERROR ")) for line in ended.stdout.splitlines()):
        sys.exit(f"{ended.stdout}{ended.stderr}{mutant.name}: pytest has ended with {ended.returncode}, and no verdict")
    return TIMED_OUT if "Failed: Timeout" in ended.stdout else KILLED


def print_report(sample: list[Mutant], modules: dict[str, Module], outcomes: dict[str, str]) -> None:
    tried = [mutant for mutant in sample if mutant.name in outcomes]
    for mutant in sorted(tried):
        if outcomes[mutant.name] in (SURVIVED, NOT_REACHED):
            source = modules[mutant.path].source
            _, _, *changes = difflib.unified_diff(source.splitlines(), mutant.apply(source).splitlines(), n=0)
            print(f"\n{mutant.path}:{mutant.line}: {outcomes[mutant.name]}", *changes[1:], sep="\n")
    counts = Counter(outcomes[mutant.name] for mutant in tried)
    listed = ", ".join(f"{counts[outcome]} {outcome}" for outcome in (KILLED, TIMED_OUT, SURVIVED, NOT_REACHED))
    print(f"\n{len(tried)} of {len(sample)} mutants were tried: {listed}")
    if tried:
        print(f"score: {(counts[KILLED] + counts[TIMED_OUT]) / len(tried):.0%} were noticed")


def save(file: Path, value: object) -> None:
    """An interruption leaves the file whole."""
    draft = file.with_suffix(".new")
    draft.write_text(json.dumps(value))
    draft.replace(file)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sample", type=int, default=200, help="how many mutants to try (default: 200)")
    parser.add_argument("--seed", type=int, default=0, help="another seed draws another sample (default: 0)")
    options = parser.parse_args()
    if options.sample < 1:
        parser.error(f"--sample: is {options.sample}, but has to be at least 1")

    if BASELINE.exists():
        print(f"going on with the earlier copy; remove {WORK} if the code or the tests have changed", flush=True)
    else:
        print("finding out which tests reach which lines", flush=True)
        save(BASELINE, measure_baseline())
    modules = {path: Module(*fields) for path, fields in json.loads(BASELINE.read_text()).items()}
    for path, module in modules.items():  # a run that was killed has left its mutant
        if (COPY / path).read_text() != module.source:
            write_module(path, module.source)

    sample = draw_mutants(modules, options.seed)[: options.sample]
    outcomes = json.loads(RESULTS.read_text()) if RESULTS.exists() else {}
    with contextlib.suppress(KeyboardInterrupt):
        for number, mutant in enumerate(sample, 1):
            if mutant.name not in outcomes:
                outcomes[mutant.name] = try_mutant(mutant, modules)
                save(RESULTS, outcomes)
                print(f"{number}/{len(sample)} {mutant.path}:{mutant.line}: {outcomes[mutant.name]}", flush=True)
    print_report(sample, modules, outcomes)


if __name__ == "__main__":
    main()
