"""Servers and silos are brought up to date one after the other: those of a supported release and today's work together,
and what they tell and leave behind has the names that it had."""

from pathlib import Path

import numpy as np
import pytest
from process import harness

from .mixed import Federation, Result
from .releases import each, taken_from

pytestmark = pytest.mark.process

SILOS = ("silo-1", "silo-2", "silo-3")


def play(release: Path, folder: Path) -> tuple[Result, Result]:
    """One job, played by a server of the release and by today's, each with silos of both."""
    old = taken_from(release, "runtime", folder)
    runtimes = (
        {"server": old, "silo-1": None, "silo-2": old, "silo-3": None},
        {"server": None, "silo-1": old, "silo-2": None, "silo-3": old},
    )
    with harness.processes() as processes:
        both = [Federation(processes, folder / str(n), release / "clients", r) for n, r in enumerate(runtimes)]
        for federation in both:
            federation.start()
        for federation in both:
            federation.join()
        before, today = (federation.result() for federation in both)
    return before, today


@each()
def test_releases_work_together(release: Path, tmp_path: Path) -> None:
    before, today = play(release, tmp_path)
    assert today.metrics >= before.metrics, f"gone from /metrics: {before.metrics - today.metrics}"
    assert today.status.keys() >= before.status.keys()
    assert [record["outcome"] for record in today.history] == ["Committed"] * 4
    assert [record["full"] for record in today.history] == [3] * 4
    for record, other in zip(before.history, today.history, strict=True):
        assert other.keys() >= record.keys()
        for phase in ("train", "evaluate"):
            assert other[phase] == pytest.approx(record[phase], rel=5e-3)  # three digits
    for silo in SILOS:
        assert today.models[silo].keys() == {"shared", "head.offset", "seen", "mean"}
        for name, array in before.models[silo].items():
            np.testing.assert_allclose(today.models[silo][name], array, rtol=1e-5, err_msg=f"{name} of {silo}")
        assert today.finished[silo] == before.finished[silo] == "4 11 0.375"
