"""The pytest plugin inside the sandbox. It selects tests, records their outcomes, and measures child processes."""

import json
import os
from collections import defaultdict
from pathlib import Path

import pytest

# Read now, because tests may change the environment.
REPORTS = Path(os.environ["MUTATION_REPORTS"])
SELECTION = os.environ.get("MUTATION_TESTS")
CHILD_COVERAGE = os.environ.get("MUTATION_CHILD_COVERAGE")
IS_WORKER = "PYTEST_XDIST_WORKER" in os.environ

_phases: dict[str, list[pytest.TestReport]] = defaultdict(list)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if SELECTION:
        collected = {item.nodeid: item for item in items}
        items[:] = [collected[test] for test in json.loads(Path(SELECTION).read_text()) if test in collected]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if CHILD_COVERAGE:
        os.environ["COVERAGE_PROCESS_START"] = CHILD_COVERAGE
        os.environ["MUTATION_TEST"] = item.nodeid[:10_000]  # the kernel limits a variable's length


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if report.failed:
        _record(report.nodeid, "failed")


def pytest_runtest_logstart(nodeid: str) -> None:
    _record(nodeid, "started")


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    _phases[report.nodeid].append(report)


def pytest_runtest_logfinish(nodeid: str) -> None:
    phases = _phases.pop(nodeid)
    outcome = next((phase.outcome for phase in phases if not phase.passed), "passed")
    _record(nodeid, outcome, sum(phase.duration for phase in phases))


def _record(test: str, outcome: str, seconds: float = 0.0) -> None:
    if not IS_WORKER:
        with REPORTS.open("a") as file:
            print(json.dumps({"test": test, "outcome": outcome, "seconds": seconds}), file=file)
