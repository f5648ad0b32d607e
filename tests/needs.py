"""Divides the tests into three tiers by what they need, so that each test is in exactly one.

| `--tier`     | target                 | has the tests that are marked                                |
|--------------|------------------------|--------------------------------------------------------------|
| `system`     | `make test-system`     | `api`, `cluster`, `slurm` or `system`                        |
| `frameworks` | `make test-frameworks` | otherwise `frameworks`, or `process` but not `essential`     |
| `basic`      | `make test`            | all others                                                   |

A module may import at its top what the markers in its own `pytestmark` need. It is not imported for a lower tier. The
second and third tiers import only the modules that name one of their markers.

The tests that are marked `outside_ci` belong to their tier, but are skipped if `UMBEL_TEST_SHORT` is set, as it is by
`.ci/run`.
"""

from __future__ import annotations

import ast
import importlib.util
import os
import sys
from collections.abc import Collection
from pathlib import Path
from typing import NoReturn

import pytest

TIERS = ("basic", "frameworks", "system")
SYSTEM_MARKERS = frozenset({"api", "cluster", "slurm", "system"})
MARKERS_OF = {"frameworks": frozenset({"frameworks", "process"}), "system": SYSTEM_MARKERS}

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="uses /proc, /dev/full or another facility of Linux")


def tier_of(markers: Collection[str]) -> str:
    """Returns the tier of a test that has these markers."""
    if not SYSTEM_MARKERS.isdisjoint(markers):
        return "system"
    if "frameworks" in markers or ("process" in markers and "essential" not in markers):
        return "frameworks"
    return "basic"


def module_markers(path: Path) -> set[str]:
    """Returns the names of the markers in a module's `pytestmark`, without importing the module."""
    source = path.read_text("utf-8")
    if "\npytestmark" not in source:
        return set()
    return {
        node.attr
        for statement in ast.parse(source).body
        if isinstance(statement, ast.Assign) and ast.unparse(statement.targets[0]) == "pytestmark"
        for node in ast.walk(statement.value)
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "pytest.mark"
    }


def names_a_marker_of(tier: str, path: Path) -> bool:
    source = path.read_text("utf-8")
    return any(f"mark.{marker}" in source for marker in MARKERS_OF[tier])


def tool_is_missing(reason: str) -> NoReturn:
    """Skips a test whose program this machine could not get. In CI, which has to have all programs, it fails."""
    if os.environ.get("CI"):
        pytest.fail(reason)
    pytest.skip(reason)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=TIERS, help="run only the tests of this tier; tests/tiers.py explains them")


def _lacks_frameworks() -> bool:
    return importlib.util.find_spec("torch") is None


def pytest_report_header(config: pytest.Config) -> str | None:
    if config.getoption("tier") is None and _lacks_frameworks():
        return "leaving out the tests that need torch, other frameworks or system programs: see `make help`"
    return None


def _is_left_out(markers: Collection[str], config: pytest.Config) -> bool:
    """Without `--tier`, plain `pytest` runs what it can in the small environment of `make test`."""
    if (tier := config.getoption("tier")) is not None:
        return tier_of(markers) != tier
    return _lacks_frameworks() and ("frameworks" in markers or tier_of(markers) == "system")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leaves out the modules that can have no test of the tier that runs."""
    if not collection_path.match("test_*.py"):
        return None
    tier = config.getoption("tier")
    if tier in MARKERS_OF and not names_a_marker_of(tier, collection_path):
        return True
    # A test's own markers can only raise its tier above that of its module. The exception is `essential`.
    lowest = tier_of({*module_markers(collection_path), "essential"})
    running = tier or ("basic" if _lacks_frameworks() else "system")
    return True if TIERS.index(lowest) > TIERS.index(running) else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    kept: list[pytest.Item] = []
    left_out: list[pytest.Item] = []
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        if (tier := tier_of(markers)) in MARKERS_OF and not names_a_marker_of(tier, item.path):
            raise pytest.UsageError(f"no tier would run {item.nodeid}; write its markers in its own module")
        if "outside_ci" in markers and os.environ.get("UMBEL_TEST_SHORT"):
            item.add_marker(pytest.mark.skip(reason="benchmarks and pretrained models run outside CI"))
        (left_out if _is_left_out(markers, config) else kept).append(item)
    if left_out:
        config.hook.pytest_deselected(items=left_out)
        items[:] = kept
