"""The options that change a trainer's loop. With each, `attach` trains on the batches of the plain run, in their order.

`PlayedSilo` stands in for the silo, and an exception for a GPU that is full.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from umbel.script.errors import ScriptError
from umbel.script.messages import ScriptTask
from umbel.script.trainers import TrainerRun
from umbel.sdk.api import WrongResult

from .played_silo import PlayedSilo, alone, assert_equal
from .script_client import Steps
from .study import Study

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]  # the frameworks' own warnings


class Option(NamedTuple):
    """``features``: those of the test's script, which has six epochs of four batches. ``notice``: what Umbel says."""

    framework: str
    features: str
    rounds: int
    notice: str = ""
    restarts: bool = True


OPTIONS = [
    Option("lightning", "interval plateau", 7, "unequal rounds"),  # the last batch is a round of its own
    Option("lightning", "interval-over-epochs", 6),
    Option("lightning", "interval-over-epochs stream", 6),
    Option("lightning", "interval-of-two", 12, "unequal rounds"),
    Option("lightning", "interval-of-two rare-validation", 12, "unequal rounds"),
    Option("lightning", "interval-of-one stopping", 10, "unequal rounds"),
    Option("lightning", "limit", 6),
    Option("lightning", "limit ordered", 6, "same rows"),
    Option("lightning", "limit stream", 6, "same rows", restarts=False),
    Option("lightning", "stream", 6),
    Option("lightning", "mixed", 6),
    Option("lightning", "reload", 6, restarts=False),
    Option("lightning", "rate-finder", 6),
    Option("lightning", "batch-finder", 6),
    Option("lightning", "accumulation", 5, restarts=False),
    Option("transformers", "accumulation", 6, restarts=False),
    Option("transformers", "plateau stopping", 5, restarts=False),
    Option("transformers", "auto-batch small-gpu", 6),
    Option("transformers", "mixed", 6),
    Option("transformers", "ratio", 4),
    Option("transformers", "steps-in-epochs", 3, "unequal rounds", restarts=False),
    Option("transformers", "stream", 5, restarts=False),
    Option("transformers", "stream steps", 6, restarts=False),
]


def with_batches(study: Study, train: Callable[[], dict[str, Any]]) -> tuple[dict[str, Any], list[str]]:
    """Returns the model, and the batches that it was trained on."""
    log = study.data["silo-1"].with_suffix(".trained")
    log.unlink(missing_ok=True)
    return train(), log.read_text().splitlines()


@pytest.mark.parametrize("option", OPTIONS, ids=lambda option: f"{option.framework} {option.features}")
def test_a_trainer_trains_on_the_rows_that_it_trains_on_alone(tmp_path: Path, option: Option) -> None:
    study = Study(tmp_path, [1])
    script = (study, option.framework, option.features)
    plain, plain_batches = with_batches(study, lambda: alone(*script))
    silo = PlayedSilo()
    _, batches = with_batches(study, lambda: silo.play(*script))
    assert batches == plain_batches
    assert_equal(silo.model, plain)
    assert len(silo.steps) == option.rounds
    assert silo.remarks == ({option.notice} if option.notice else set())
    if option.restarts:
        restarted = PlayedSilo(kills=[3], kills_within=[2, 5])
        restarted.play(*script)
        assert_equal(restarted.model, plain)


def test_a_trainer_that_would_repeat_sent_epochs_is_refused(tmp_path: Path) -> None:
    with pytest.raises(WrongResult) as raised:
        PlayedSilo().play(Study(tmp_path, [1]), "transformers", "auto-batch grows")
    assert raised.value.code.name == "EpochsRepeated"


def test_the_cap_ends_a_training_by_intervals(tmp_path: Path) -> None:
    silo = PlayedSilo(total=3)
    assert_equal(silo.play(Study(tmp_path, [1]), "lightning", "interval-over-epochs"), silo.model)
    assert (len(silo.steps), len(silo.losses), silo.remarks, silo.planned_rounds) == (3, 3, set(), 6)


def test_a_round_whose_steps_a_scaler_has_skipped_is_no_mistake(tmp_path: Path) -> None:
    study = Study(tmp_path, [1])
    silo = PlayedSilo(strategy="FedProx", parameters={"mu": 0.0}, watched=True)
    assert_equal(silo.play(study, "lightning", "scaler"), alone(study, "lightning", "scaler"))
    assert silo.steps[0] == Steps(done=0, planned=0)
    assert silo.steps[-1] == Steps(done=4, planned=4)
    assert silo.remarks == {"skipped steps"}
    advice = "FedNova requires optimizer steps; if a GradScaler has skipped them all, lower its init_scale"
    with pytest.raises(ScriptError, match=advice):
        PlayedSilo(strategy="FedNova", watched=True, needs_steps=True).play(study, "lightning", "scaler")


def test_a_round_that_begins_again_sends_only_the_steps_that_it_counts(tmp_path: Path) -> None:
    """The test makes the calls of a Trainer with auto_find_batch_size, whose GPU is full after the first step."""
    import torch

    from umbel.script.torch_weights import TorchWeights

    module = torch.nn.ParameterDict({"w": torch.zeros(1)})
    optimizer = torch.optim.SGD(module.parameters(), 0.5)
    module["w"].grad = torch.ones(1)
    silo: Any = PlayedSilo(strategy="FedNova", watched=True, needs_steps=True)
    silo.task, silo.checkpoints = ScriptTask("initial"), tmp_path
    run = TrainerRun(silo, is_test_silo=False, examples=None, held_out=None, steps=None, keep=[])
    run.start(TorchWeights(module), 8)
    for end_attempt in (run.begin_again, run.end_round):
        run.begin_round(1)
        optimizer.step()
        run.step()
        end_attempt()
    assert silo.steps == [Steps(done=1, planned=1)]
    assert list(silo.model["w"]) == [-0.5]
