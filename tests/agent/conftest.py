"""Agents as processes without a cluster of their own, with the API server of a real hub."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

for folder in ("hack/cluster", "hack/slurm"):
    sys.path.append(str(Path(__file__).parents[2] / folder))

from umbel_slurm import site as _site  # noqa: E402


@pytest.fixture(scope="session")
def cluster() -> Iterator[_site.Site]:
    """A Slurm site with two nodes. Its queue soon forgets jobs that have ended; its accounting does not."""
    with _site.running("agent", nodes=2, accounting=True, forget_seconds=2) as started:
        yield started
