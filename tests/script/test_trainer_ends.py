"""The end of a trainer's job: its best weights, and the evaluation of its final model. See scripts/overfitting.py."""

import copy
import shutil
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import torch

from umbel import script
from umbel.common.contracts.closing_round import LOST_BEST
from umbel.script.loop_run import LoopRun
from umbel.script.messages import JobConstants, ScriptTask, Trained, Validated
from umbel.script.trainers.best_files import BestFiles

from .played_silo import FRAMEWORKS, Killed, PlayedSilo
from .study import Study

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]  # the frameworks' own warnings

WITH_BEST = [*(f"{name} best" for name in FRAMEWORKS), "keras stopping"]


class OverfittingSilo(PlayedSilo):
    """Stands in for the silo and the server, and remembers the script's last update and validation."""

    update: Trained
    validation: Validated

    def run(self, folder: Path, words: str, *, keeps_files: bool = False) -> float:
        """Returns the loss that the script's last call has returned."""
        study = Study(folder, [1])
        self.checkpoints = folder / "checkpoints"
        while True:
            self.task = ScriptTask("initial")
            try:
                with mock.patch.object(script, "_run", LoopRun(self)):  # type: ignore[arg-type]
                    loss = study.alone("overfitting.py", "{data}", *words.split())["loss"]
                    assert script._run is not None
                    script._run.end()
                    return float(loss)
            except Killed:
                if not keeps_files:
                    shutil.rmtree(folder / "alone")

    def answer(self, answer: Any, tensors: Iterable[tuple[str, Any]] = (), save: Any = None) -> None:
        if isinstance(answer, Trained):
            self.update = answer
        elif isinstance(answer, Validated):
            self.validation = answer
        super().answer(answer, tensors, save)

    @property
    def level(self) -> float:
        (array,) = self.model.values()
        return float(array.item())


@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16])
@pytest.mark.parametrize(("epoch", "best_round"), [(1, 2), (2, 0)], ids=["restored", "last"])
def test_a_module_that_is_cast_is_sent_only_if_it_was_restored(
    tmp_path: Path, dtype: torch.dtype, epoch: int, best_round: int
) -> None:
    silo = OverfittingSilo()
    silo.task, silo.checkpoints = ScriptTask("initial"), tmp_path
    module, states = torch.nn.Sequential(torch.nn.Linear(20, 20), torch.nn.BatchNorm1d(20)), []
    run = LoopRun(silo)  # type: ignore[arg-type]
    for _ in run.rounds(range(3), module, 10, [], 1):
        module[0].weight.data += 0.1
        run.exchange({})
        states.append(copy.deepcopy(module.state_dict()))
    module.load_state_dict(states[epoch])
    module.to(dtype)
    run.end()
    assert (silo.update.closing and silo.update.closing.best_round) == (best_round or None)


@pytest.mark.parametrize("keeps_files", [False, True])
@pytest.mark.parametrize("words", WITH_BEST)
def test_the_best_weights_last_through_restarts(words: str, keeps_files: bool, tmp_path: Path) -> None:
    silo = OverfittingSilo(kills=[2], kills_within=[4, 6])  # right after the best epoch, later, and while it closes
    assert silo.run(tmp_path, words, keeps_files=keeps_files) == 0
    assert (silo.level, silo.update.closing.best_round) == (1, 2)
    assert silo.losses == [0.5, 0, 0.5, 1, 1.5, 0]
    assert silo.remarks == {"resumed"}


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_silo_without_room_for_them_says_that_they_are_lost(framework: str, tmp_path: Path) -> None:
    silo = OverfittingSilo(kills_within=[4])
    with mock.patch("shutil.disk_usage", return_value=mock.Mock(free=0)):  # stands in for a nearly full volume
        silo.run(tmp_path, f"{framework} best")
    assert silo.update.closing.best_round == LOST_BEST
    assert silo.remarks == {"resumed", "best not kept", "best lost"}


@pytest.mark.parametrize(("cap", "loss"), [(99, 1.5), (3, 0.5)])
@pytest.mark.parametrize("framework", FRAMEWORKS)
@pytest.mark.essential
def test_a_later_call_evaluates_the_final_model(framework: str, cap: int, loss: float, tmp_path: Path) -> None:
    silo = OverfittingSilo(total=cap, rounds=cap, published=lambda round_: 77.0)
    assert silo.run(tmp_path, f"{framework} unvalidated") == loss  # and not the pooled one
    assert (silo.losses, silo.counts) == ([loss], {8})
    assert ("no validation" in silo.remarks) == (framework == "transformers")


@pytest.mark.parametrize(("words", "sent"), [("", {"loss": 0}), ("reports", {"loss": 0, "accuracy": 0.75})])
def test_a_script_may_still_report_more_metrics_itself(words: str, sent: dict[str, float], tmp_path: Path) -> None:
    silo = OverfittingSilo()
    silo._next = replace(silo._next, job=JobConstants(["loss", "accuracy"]))
    silo.run(tmp_path, f"transformers best {words}")
    assert (len(silo.losses), silo.validation.metrics) == (6, sent)


def test_unchanged_best_files_are_stored_once_and_follow_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("first/out", "second", "state/1", "state/2"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "first")
    Path("out/weights").write_text("best")
    Path("out/optimizer.pt").write_text("large")
    best = BestFiles()
    assert all(best.save(["out"], tmp_path / "state" / name) for name in "12")
    assert (tmp_path / "state/1/best/0").samefile(tmp_path / "state/2/best/0")
    Path("out/weights").write_text("overwritten in place")
    monkeypatch.chdir(tmp_path / "second")
    BestFiles().restore(tmp_path / "state/2")
    assert {file.name: file.read_text() for file in Path("out").iterdir()} == {"weights": "best"}


@pytest.mark.process
def test_a_job_in_which_a_silo_loses_its_files(tmp_path: Path) -> None:
    study = Study(tmp_path, [1, 1])
    study.mark("silo-1", "evict")
    run = study.run("overfitting.py", "{data}", "transformers", "best", rounds={"total": 10, "quorum": 2})
    assert not (study.data["silo-1"] / "evict").exists()
    assert (run.outcome, run.model["level"].item(), run.history[-1]["loss"]) == ("Complete", 1, 0)
