"""SCAFFOLD also checks the optimizer of a script."""

from pathlib import Path

import pytest

from .study import Study

pytestmark = [pytest.mark.process, pytest.mark.frameworks]


def test_a_script_that_trains_with_adam_fails_the_job(tmp_path: Path) -> None:
    strategy = {"name": "SCAFFOLD", "parameters": {"clientLearningRate": 0.2}}
    run = Study(tmp_path, [0]).simulate("network.py", "{data}", strategy=strategy, rounds=2)
    assert (run.outcome, run.code) == ("Failed", "PlainSgdRequired")
