"""Tests on real Slurm sites: one with a single node, and one with two GPU nodes. Each worker has its own, for the whole
session.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from process import harness
from umbel_slurm import site
from umbel_slurm.site import Site

from .user import SlurmUser

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="session")
def small() -> Iterator[Site]:
    with site.running("small") as started:
        yield started


@pytest.fixture(scope="session")
def large() -> Iterator[Site]:
    with site.running("large", nodes=2, gpus=2) as started:
        yield started


@pytest.fixture
def user(small: Site, tmp_path: Path) -> Iterator[SlurmUser]:
    with SlurmUser.at(small, tmp_path) as made:
        yield made


@pytest.fixture
def large_site_user(large: Site, tmp_path: Path) -> Iterator[SlurmUser]:
    with SlurmUser.at(large, tmp_path) as made:
        yield made


@pytest.fixture
def processes() -> Iterator[harness.Processes]:
    with harness.processes() as started:
        yield started
