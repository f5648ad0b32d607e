"""Tests on real Slurm sites: one with a single node, and one with two GPU nodes. They track processes in different
ways. Each worker has its own, for the whole session.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest
from process import harness
from slurm_center import Center, running_center

from .user import SlurmUser

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="session")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Center]:
    with running_center(tmp_path_factory, "small", tracking="pgid") as started:
        yield started


@pytest.fixture(scope="session")
def large(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Center]:
    with running_center(tmp_path_factory, "large", nodes=2, gpus=2, tracking="linuxproc") as started:
        yield started


@pytest.fixture
def user(small: Center, tmp_path: Path) -> Iterator[SlurmUser]:
    with SlurmUser.at(small, tmp_path) as made:
        yield made


@pytest.fixture
def large_site_user(large: Center, tmp_path: Path) -> Iterator[SlurmUser]:
    with SlurmUser.at(large, tmp_path) as made:
        yield made


@pytest.fixture
def processes() -> Iterator[harness.Processes]:
    with harness.processes() as started:
        yield started
