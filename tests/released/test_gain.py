"""A job with a gain that was stopped under 0.7.0, which has stored no secret for the blur."""

import json
import signal
from pathlib import Path

import pytest
from commands import umbel
from e2e.study import BOTH, expect_loss_gain, write_study
from process.harness import processes, wait_for

from .releases import HERE, taken_from

pytestmark = pytest.mark.process

# Holds the federation's last round open under the release, but not the silos' trials.
HOLD = """import os, signal
        if ctx.round == 3 and "HELD" in os.environ and "alone" not in ctx.state_dir.parts:
            open(os.environ["HELD"], "w").close()
            signal.pause()
        return umbel.Update"""


@pytest.mark.parametrize("privacy", [{}, {"secureAggregation": "Quorum"}], ids=["plain", "masked"])
def test_it_ends_with_its_gain(privacy: dict[str, str], tmp_path: Path) -> None:
    (folder := tmp_path / "job").mkdir()
    job = write_study(folder, **BOTH, privacy=privacy)
    (folder / "risk.py").write_text((folder / "risk.py").read_text().replace("return umbel.Update", HOLD))
    run, held, output = tmp_path / "run", tmp_path / "held", tmp_path / "output"
    environment = {"PYTHONPATH": str(taken_from(HERE / "b9f42743", "runtime", tmp_path)), "HELD": str(held)}
    with processes() as started:
        released = started.start(["run", job, "--out", run], environment=environment, output=output)
        wait_for(lambda: held.exists() or released.poll() is not None, "the last round", 180)
        assert held.exists(), output.read_text()
        released.send_signal(signal.SIGINT)
        released.wait(180)
    umbel("run", "--resume", run)
    gains = json.loads((run / "model.record.json").read_text())["gains"]
    for baseline in ("Alone", "Initial"):
        assert expect_loss_gain(baseline, blurred=True) in gains
        assert expect_loss_gain(baseline) not in gains
