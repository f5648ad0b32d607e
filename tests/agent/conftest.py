"""Agents as processes without a cluster of their own, with the API server of a real hub."""

from collections.abc import Iterator

import pytest
from agent.through_entrance import route  # noqa: F401  (a fixture)
from slurm_center import Center, running_center


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Center]:
    """A Slurm site with two nodes. Its queue soon forgets jobs that have ended; its accounting does not."""
    how = {"nodes": 2, "accounting": True, "forget_seconds": 2, "tracking": "linuxproc"}
    with running_center(tmp_path_factory, "agent", **how) as started:
        yield started
