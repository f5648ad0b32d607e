"""Keeps the tests' own surroundings from costing more CPU than what they test."""

from __future__ import annotations

import fcntl
import gc
import itertools
import os
import re
import sys
from collections.abc import Generator
from pathlib import Path
from typing import Any

import preloaded
import pytest
from tiers import tier_of

# The models of the tests run for less time than XLA would spend on optimizing them.
os.environ.setdefault("JAX_DISABLE_MOST_OPTIMIZATIONS", "1")

# Each worker imports thousands of tests. No garbage is collected meanwhile, and later collections skip the imports.
gc.disable()

FORKING_IN_THE_FIRST_TIER = ("tests/unit/simulation/", "tests/wire/")
WITH_SCRIPTS = ("tests/script/", "tests/reference/test_script.py")
MODULES = pytest.StashKey[int]()  # how many were imported at the last `gc.freeze`
_numbers = itertools.count()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, Any, Any]:
    """Workers take turns to import a module. In a new checkout, only the first then compiles it and what it imports."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as module:
        fcntl.flock(module, fcntl.LOCK_EX)
        return (yield)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Tests of Slurm mostly wait. They come first, while the other workers have tests that use the processors."""
    items.sort(key=lambda item: not item.get_closest_marker("slurm") or bool(item.get_closest_marker("cluster")))


def pytest_collection_finish(session: pytest.Session) -> None:
    gc.freeze()
    gc.enable()
    session.stash[MODULES] = len(sys.modules)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, Any, Any]:
    """On Linux, forks the programs that a test starts. They are new Pythons in most of the first tier, and in a test
    that is marked `new_pythons`."""
    markers = {marker.name for marker in item.iter_markers()}
    forks = tier_of(markers) != "basic" or item.nodeid.startswith(FORKING_IN_THE_FIRST_TIER)
    if not forks or "new_pythons" in markers or sys.platform != "linux":
        return (yield)
    more = preloaded.OPERATOR if tier_of(markers) == "system" else preloaded.TABLES
    torch = (*preloaded.TABLES, *preloaded.TORCH)
    scripts = [preloaded.SCRIPTS] if "frameworks" in markers or item.nodeid.startswith(WITH_SCRIPTS) else []
    with preloaded.forking((*preloaded.UMBEL, *(torch if "frameworks" in markers else more), *scripts)):
        return (yield)


def pytest_unconfigure() -> None:
    preloaded.end_templates()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Hides what earlier tests have imported or cached from the collector, and so from `federate`, which searches the
    heap for optimizers."""
    if item.get_closest_marker("frameworks") or len(sys.modules) > item.session.stash[MODULES] + 50:
        gc.collect()
        gc.freeze()
        item.session.stash[MODULES] = len(sys.modules)


@pytest.fixture
def tmp_path(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Replaces pytest's, which lies beside those of all earlier tests. pytest lists them to make the next one, and each
    silo and script that is started in one makes a link to all entries of the three folders above it."""
    hundreds, rest = divmod(next(_numbers), 100)
    name = re.sub(r"\W", "_", request.node.name)[:24]
    path = tmp_path_factory.getbasetemp().joinpath(str(hundreds), *f"{rest:02}", name)
    path.mkdir(0o700, parents=True)
    return path


@pytest.fixture(autouse=True)
def _cheap_processes(request: pytest.FixtureRequest) -> None:
    """Each silo of a run mirrors the working directory, so that is an empty one rather than the repository. And each
    import of aiohttp reads the system's CAs twice, which only a framework that downloads a model needs."""
    markers = {marker.name for marker in request.node.iter_markers()}
    is_local_run = "process" in markers and tier_of(markers) != "system"
    if is_local_run:
        (empty := request.getfixturevalue("tmp_path").with_name("cwd")).mkdir()
        request.getfixturevalue("monkeypatch").chdir(empty)
    if "api" in markers or (is_local_run and "frameworks" not in markers):
        request.getfixturevalue("monkeypatch").setenv("SSL_CERT_FILE", os.devnull)
