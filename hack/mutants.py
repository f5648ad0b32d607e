"""Mutation testing: puts small bugs into the source code, one at a time, and reports those that the tests miss.

    make mutants [SINCE=COMMIT] [SAMPLE=200] [SEED=0] [TESTS="pytest arguments"]

Each mutant runs in a sandbox, against the tests that execute its statement. Results are kept in build/mutants, so an
interrupted run resumes and a larger sample extends a smaller one. A change to any file discards them.
"""

import argparse
import difflib
import itertools
import json
import sys
from collections import Counter
from importlib import metadata
from pathlib import Path

from mutation import baseline, checkout, sandbox
from mutation.checkout import MutationError
from mutation.sampling import Mutant, draw_mutants
from mutation.sandbox import COPY, ROOT, WORK

RESULTS = WORK / "results.json"

# The modules that enforce a silo's guarantees, and their tests. They are the default without --since.
AGENT = "operator/umbel_operator/agent"
MODULES = {
    "policy": [f"{AGENT}/decisions/policy.py", f"{AGENT}/decisions/terms.py"],
    "approvals": [f"{AGENT}/approvals/queue.py", f"{AGENT}/approvals/counting.py", f"{AGENT}/decisions/series.py"],
    "stopping": [f"{AGENT}/maintenance/stopping.py", f"{AGENT}/decisions/time_limit.py"],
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
FAST = "not (frameworks or api or cluster or slurm or system) and (essential or not process)"  # the basic suites
PARALLEL = ("-n", "auto", "--maxprocesses", "6")  # no --dist: with that and TESTS=-n0, pytest-cov records no test names

KILLED, TIMED_OUT, SURVIVED, NOT_REACHED = "killed", "timed out", "survived", "not reached"


def try_mutant(mutant: Mutant) -> str:
    """Returns the mutant's outcome. A failure counts only if the same tests pass without the mutant."""
    batches = baseline.select_tests(mutant.path, mutant.line)
    for tests in batches:
        while tests:
            run = sandbox.run_tests(tests, replaced={mutant.path: mutant.source})
            if run.exit_code == 0:
                break
            started = [test for test in tests if test in run.seconds or test in run.failed]
            control = sandbox.run_tests(started or tests, replaced={})
            if control.exit_code == 0:
                return TIMED_OUT if "Failed: Timeout" in run.output else KILLED
            if not set(control.failed) & set(tests):
                raise MutationError(f"{mutant.name}: pytest fails even without this mutant:\n{control.output}")
            print("ignoring a test that fails without a mutant:", *control.failed)
            tests = [test for test in tests if test not in control.failed]
    return SURVIVED if batches else NOT_REACHED


def print_report(sample: list[Mutant], outcomes: dict[str, str]) -> None:
    tried = [mutant for mutant in sample if mutant.name in outcomes]
    for mutant in sorted(tried):
        if outcomes[mutant.name] in (SURVIVED, NOT_REACHED):
            source = (COPY / mutant.path).read_text("utf-8")
            changes = list(difflib.unified_diff(source.splitlines(), mutant.source.splitlines(), n=0))
            print(f"\n{mutant.path}:{mutant.line}: {outcomes[mutant.name]}", *changes[3:], sep="\n")
    counts = Counter(outcomes[mutant.name] for mutant in tried)
    listed = ", ".join(f"{counts[outcome]} {outcome}" for outcome in (KILLED, TIMED_OUT, SURVIVED, NOT_REACHED))
    print(f"\n{len(tried)} of {len(sample)} mutants were tried: {listed}")
    if tried:
        print(f"score: {(counts[KILLED] + counts[TIMED_OUT]) / len(tried):.0%} were caught")


def save(file: Path, value: object) -> None:
    """Writes a JSON file atomically."""
    draft = file.with_suffix(".new")
    draft.write_text(json.dumps(value))
    draft.replace(file)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--since", metavar="COMMIT", help="mutate the source lines changed since this commit")
    parser.add_argument("--sample", type=int, default=200, help="how many mutants to try (default: 200)")
    parser.add_argument("--seed", type=int, default=0, help="another seed draws another sample (default: 0)")
    parser.add_argument("tests", nargs="*", help="after --, pytest arguments that select the tests")
    options = parser.parse_args()
    if options.sample < 1:
        parser.error(f"--sample: is {options.sample}, but has to be at least 1")
    return options


def main() -> None:
    options = parse_options()
    if options.since:
        lines = checkout.changed_lines(ROOT, options.since)
    else:
        lines = {path: checkout.all_lines(ROOT / path) for topic in MODULES.values() for path in topic}
    tests = options.tests or (["tests"] if options.since else TESTS)
    sandbox.check_available()
    installed = sorted((package.name, package.version) for package in metadata.distributions())
    if checkout.take_snapshot(ROOT, WORK, settings=(lines, tests, sys.version, installed)):
        print("nothing has changed, so the previous run resumes", flush=True)
    sample = list(itertools.islice(draw_mutants(COPY, lines, options.seed), options.sample))
    if not sample:
        print(f"no line in {' or '.join(checkout.PACKAGES)} that has changed since {options.since} can be mutated")
        return
    if not baseline.DURATIONS.exists():
        print("recording which tests execute each line", flush=True)
        save(baseline.DURATIONS, baseline.measure(lines, ["-m", FAST, *PARALLEL, *tests]))

    outcomes = json.loads(RESULTS.read_text()) if RESULTS.exists() else {}
    try:
        for number, mutant in enumerate(sample, 1):
            if mutant.name not in outcomes:
                outcomes[mutant.name] = try_mutant(mutant)
                save(RESULTS, outcomes)
                print(f"{number}/{len(sample)} {mutant.path}:{mutant.line}: {outcomes[mutant.name]}", flush=True)
    finally:
        print_report(sample, outcomes)


if __name__ == "__main__":
    try:
        main()
    except MutationError as error:
        sys.exit(f"mutants: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
