"""What a job says about the ends of its scripts: a silo without the best weights, and a failure after the loop."""

import contextlib
import json
from pathlib import Path
from typing import Any

import pytest
from commands import umbel

from .study import SMALL, Study

pytestmark = pytest.mark.process

OF_THE_OTHERS = "1 silo had lost the best weights in a restart, or had missed their round; the job's model is the best"
FAILS_AT_ITS_END = """
import numpy as np
from umbel import script

model = {"w": np.zeros(1)}
for epoch in script.rounds(range(2), model, examples=20):
    model["w"] += 1
raise KeyError("test set")
"""


@pytest.mark.parametrize(
    ("place", "best", "quorum", "level", "said"),
    [
        ("simulate", "11-", 2, 1, OF_THE_OTHERS),
        ("simulate", "311", 2, 1, OF_THE_OTHERS),
        ("simulate", "33", 2, 3, ""),
        ("masked", "111-", 3, 1, OF_THE_OTHERS),
    ],
)
def test_best_and_last_weights_are_never_averaged(
    place: str, best: str, quorum: int, level: int, said: str, tmp_path: Path
) -> None:
    """``best``: for each silo its best epoch, or a dash if it has lost the checkpoint."""
    study = Study(tmp_path, [1] * len(best))
    for silo, epoch in zip(study.data, best, strict=True):
        if epoch != "-":
            study.mark(silo, f"best-{epoch}")
    privacy = {"secureAggregation": "Quorum"} if place == "masked" else SMALL
    spec: dict[str, Any] = {"rounds": {"total": 9, "quorum": quorum}, "privacy": privacy}
    start = study.simulate if place == "simulate" else study.run
    run = start("closing_trainer.py", "{data}", **spec)
    assert (run.outcome, run.model["level"].item()) == ("Complete", pytest.approx(level))
    warnings = "\n".join(json.loads((run.path / "run.json").read_text())["warnings"])
    assert said in warnings if said else not warnings
    assert "differ in length" not in warnings
    assert run.history[-1]["loss"] == pytest.approx(level)


@pytest.mark.parametrize(("command", "best"), [("simulate", "1-"), ("simulate", "--"), ("run", "13")])
def test_a_job_fails_if_no_quorum_has_the_same_best_weights(command: str, best: str, tmp_path: Path) -> None:
    study = Study(tmp_path, [1, 1])
    for silo, epoch in zip(study.data, best, strict=True):
        if epoch != "-":
            study.mark(silo, f"best-{epoch}")
    run = getattr(study, command)("closing_trainer.py", "{data}", rounds={"total": 9, "quorum": 2})
    assert (run.outcome, run.reason.partition(":")[0]) == ("Failed", "BestModelsDiffer")
    assert run.model["level"].item() == pytest.approx(3), "the last model stays"


@pytest.mark.parametrize("command", ["simulate", "run"])
def test_masks_hide_which_round_a_script_has_chosen_itself(command: str, tmp_path: Path) -> None:
    """A server that learned the rounds would leave out the fourth silo. It still learns of the fifth one's loss."""
    study = Study(tmp_path, [1] * 5)
    for silo, epoch in zip(study.data, "1113", strict=False):
        study.mark(silo, f"best-{epoch}")
    spec = {"rounds": {"total": 9, "quorum": 4}, "privacy": {"secureAggregation": "Quorum"}}
    run = getattr(study, command)("closing_trainer.py", "{data}", "itself", **spec)
    assert (run.outcome, run.model["level"].item()) == ("Complete", pytest.approx(1.5))
    assert OF_THE_OTHERS in "\n".join(run.warnings)


@pytest.mark.parametrize("command", ["simulate", "run"])
def test_a_failure_after_the_loop_is_called_that(command: str, tmp_path: Path) -> None:
    study = Study(tmp_path, [1])
    (study.folder / "train.py").write_text(FAILS_AT_ITS_END)
    with contextlib.chdir(study.folder):
        said = umbel(command, study.manifest("train.py", rounds={"total": 9, "maxConsecutiveAbandoned": 2}), fails=True)
    assert "the training finished after 2 rounds" in said
    assert "round 3 was abandoned" not in said
