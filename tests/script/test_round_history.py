"""What a loop remembers of earlier rounds: after a restart, for a forgotten best model, and without growing."""

import math
import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from umbel.script.loop_run import LoopRun
from umbel.script.messages import Validated
from umbel.script.round_history import RoundHistory
from umbel.sdk.api import WrongResult

from .loop_silo import LoopSilo

pytestmark = pytest.mark.essential

LOWER = {"loss": -1}


def choose_best(*, keeps: bool = False, least_gain: float = 0.0, epochs: int = 8) -> Callable[[LoopRun], None]:
    """The weight counts the rounds, and round 3 has the lowest loss."""

    def script(run: LoopRun) -> None:
        model, best = {"w": np.zeros(1)}, {"loss": math.inf}
        for _ in run.rounds(range(epochs), model, 10, [best] if keeps else [], 1):
            model["w"] += 1
            run.exchange({})
            loss = run.report(10, {"loss": abs(model["w"].item() - 3)})["loss"]
            if loss < best["loss"] - least_gain:
                best.update(loss=loss, w=model["w"].copy())
        model["w"][:] = best["w"]
        run.end()

    return script


@pytest.mark.parametrize("moment", ["kills", "kills_within"])
def test_a_best_model_that_a_restart_has_lost_fails_the_job(tmp_path: Path, moment: str) -> None:
    silo = LoopSilo(directions=LOWER, **{moment: [5]})
    with pytest.raises(WrongResult, match="beats round 5") as raised:
        silo.play_until_end(tmp_path, choose_best())
    assert (raised.value.code.name, silo.closings) == ("BestModelForgotten", ())


@pytest.mark.parametrize(
    ("script", "settings", "expected"),
    [
        (choose_best(keeps=True), {"kills": [5]}, 3),
        (choose_best(), {"kills": [2]}, 3),
        (choose_best(), {"kills": [3]}, 3),
        (choose_best(least_gain=5), {}, 1),
        (choose_best(), {"kills": [5], "directions": {}}, 5),
        (choose_best(), {"kills": [5], "has_checks": False}, 5),
    ],
    ids=["kept", "best after the restart", "validated again", "no restart", "no direction", "an earlier job"],
)
def test_no_other_choice_is_refused(tmp_path: Path, script: Any, settings: dict[str, Any], expected: int) -> None:
    silo = LoopSilo(**{"directions": LOWER, **settings})
    silo.play_until_end(tmp_path, script)
    assert [update.closing.best_round for update in silo.closings] == [expected]
    assert silo.losses[-1] == abs(expected - 3), "its validation is sent again"


def test_a_restarted_script_may_end_with_its_last_model_although_its_loss_has_risen(tmp_path: Path) -> None:
    def script(run: LoopRun) -> None:
        model = {"w": np.zeros(1)}
        for _ in run.rounds(range(4), model, 10, [], 1):
            model["w"] += 1
            run.exchange({})
            run.report(10, {"loss": model["w"].item()})
        run.exchange({})

    silo = LoopSilo(directions=LOWER, kills=[2])
    silo.play_until_end(tmp_path, script)
    assert [update.closing.restored_round for update in silo.closings] == [4]


def test_a_checkpoint_of_an_earlier_job_has_the_history_for_a_rollback(tmp_path: Path) -> None:
    silo = LoopSilo(has_checks=False)
    silo.play_until_end(tmp_path, choose_best())
    assert silo.resumed is not None
    saved = pickle.loads((silo.resumed.folder / "kept").read_bytes())  # noqa: S301
    assert sorted(saved["model_digests"]) == [1, 2, 3, 4, 5, 6, 7, 8]


def test_a_checkpoint_does_not_grow_with_the_rounds(tmp_path: Path) -> None:
    LoopSilo(total=200).play_until_end(tmp_path, choose_best(epochs=100))
    sizes = [path.stat().st_size for path in tmp_path.glob("checkpoints/*/kept")]
    assert len(sizes) >= 100
    assert max(sizes) < min(sizes) + 100


@pytest.mark.parametrize("lost_bytes", [1, 5, 20])
def test_an_entry_that_a_kill_has_cut_off_costs_only_itself(tmp_path: Path, lost_bytes: int) -> None:
    path, first = tmp_path / "history", RoundHistory()
    for number in (1, 2):
        first.note("model_digests", number, b"model %d" % number)
        first.save(path)
    path.write_bytes(path.read_bytes()[:-lost_bytes])
    second, third = RoundHistory(), RoundHistory()
    second.load(path, {})
    second.note_validation(b"model 1", Validated(7, {"loss": 0.5}))
    second.save(path)
    third.load(path, {})
    assert third.model_digests == {1: b"model 1"}
    assert third.find_validation(b"model 1") == (7, {"loss": 0.5})


def test_the_tables_of_an_older_checkpoint_are_taken_over_and_another_jobs_are_not(tmp_path: Path) -> None:
    path, other_job, resumed, later = tmp_path / "history", RoundHistory(), RoundHistory(), RoundHistory()
    other_job.note("model_digests", 9, b"other")
    other_job.save(path)
    RoundHistory().save(path)
    resumed.load(path, {"model_digests": {1: b"old"}})
    resumed.save(path)
    later.load(path, {})
    assert later.model_digests == {1: b"old"}
