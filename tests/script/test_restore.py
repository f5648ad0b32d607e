"""A job with a script after its server's state was restored from an older backup."""

from pathlib import Path

import pytest

from .study import Study

pytestmark = pytest.mark.process


def test_the_job_says_how_many_epochs_its_model_lacks(tmp_path: Path) -> None:
    run = Study(tmp_path, [0]).run("restoring.py", "{data}", str(tmp_path / "run-0"))
    lacking = 8 - int(run.model["w"][0])
    assert (run.outcome, lacking) == ("Complete", 3)
    assert f"the model lacks the epochs of {lacking} rounds" in run.report.read_text()
