"""A server uses no more memory after thirty rounds than early on."""

import json

import pytest

from .harness import Run, manifest

pytestmark = pytest.mark.process

MIB = 2**20
EARLY, LATE = 10, 30  # rounds; in between, a leak of one update a round would be 76 MiB


def test_the_server_leaks_no_resources(run: Run) -> None:
    job = manifest(rounds={"total": LATE}, app={"client": "controlled:app", "config": {"size": 1_000_000}})
    run.start(job, launcher={"UMBEL_TEST_CENSUS": f"{EARLY} {LATE}"}).complete()
    early, late = (json.loads((run.control.folder / f"census-{n}.json").read_text()) for n in (EARLY, LATE))
    for what in ("descriptors", "threads", "tasks"):
        assert late[what] <= early[what] + 3, f"{what}: {early[what]} after {EARLY} rounds, {late[what]} after {LATE}"
    assert late["resident"] - early["resident"] < 16 * MIB
