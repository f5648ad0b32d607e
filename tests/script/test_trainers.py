"""`script.attach` with Lightning, Hugging Face and Keras, against the plain runs of the same scripts.

A process needs seconds to import one of these. So there is one whole job, and for the other cases the script runs in
the test's process, where `PlayedSilo` stands in for the silo and the server.
"""

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pytest

from umbel import script
from umbel.script.errors import ScriptError
from umbel.script.loop_run import LoopRun
from umbel.script.messages import Validated
from umbel.sdk.api import WrongResult

from .played_silo import FRAMEWORKS, PlayedSilo, alone, assert_equal
from .study import SMALL, Study, outcomes, result

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]  # the frameworks' own warnings


@pytest.fixture
def study(tmp_path: Path) -> Study:
    return Study(tmp_path, [1])  # 32 examples in 4 batches, and 32 that are held out


@pytest.mark.parametrize(
    ("framework", "features", "rounds", "kills"),
    [
        ("lightning", "plateau stopping", 4, (1, 2, 3)),
        ("lightning", "finetuning rare-validation", 6, (2, 4, 5)),
        ("lightning", "accumulation old-package", 5, (2, 3, 5)),
        ("lightning", "swa", 7, (7,)),
        ("transformers", "plateau stopping", 5, (1, 2, 4, 5)),
        ("transformers", "steps best", 7, (2, 4, 5)),
        ("transformers", "accumulation", 6, (3,)),
        ("keras", "plateau stopping split", 5, (3, 5)),
    ],
)
def test_a_trainer_equals_its_plain_run_also_with_restarts(
    study: Study, framework: str, features: str, rounds: int, kills: tuple[int, ...]
) -> None:
    plain = alone(study, framework, features)
    steady, interrupted = PlayedSilo(), PlayedSilo(kills_within=(2, 3))
    for silo in (steady, PlayedSilo(kills=kills), interrupted):
        assert_equal(silo.play(study, framework, features), plain)
        assert_equal(silo.model, plain)
        assert (len(silo.steps), silo.counts) == (rounds, {32})
        assert silo.remarks <= {"resumed"}
    open_rounds = steady.steps[1].done + steady.steps[2].done
    assert interrupted.trained_steps == steady.trained_steps + open_rounds


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_trainer_decides_from_the_pooled_loss(study: Study, framework: str) -> None:
    """It is best in round 2. So each later round halves the rate, and the third of them is the last."""
    silo = PlayedSilo(published=lambda round_: 1.0 + abs(round_ - 2))
    own = silo.play(study, framework, "plateau stopping")
    assert own["rates"] == pytest.approx([0.1, 0.1, 0.1, 0.05, 0.025])
    assert silo.losses[1] > silo.losses[0]


@pytest.mark.parametrize(
    ("framework", "features", "steps", "rates"),
    [
        ("lightning", "", [4, 2, 4, 1, 4, 4], 0.1 / 2 ** np.arange(6)),
        ("transformers", "", [4, 2, 4, 1, 4, 4], 0.1 * (1 - np.arange(6) / 6)),
        ("transformers", "steps", [3, 2, 3, 1, 3, 2], None),
        ("keras", "", [4, 2, 4, 1, 4, 4], [0.1] * 6),
    ],
)
def test_a_deadline_shortens_only_its_round(
    study: Study, framework: str, features: str, steps: list[int], rates: Any
) -> None:
    steady, restarted = (PlayedSilo(shares={2: 0.5, 4: 0.25}, kills=kills) for kills in ((), (2,)))
    own = steady.play(study, framework, features)
    restarted.play(study, framework, features)
    for silo in (steady, restarted):
        assert [update.done for update in silo.steps] == steps
        assert len(silo.losses) == 6
        assert silo.steps[1].planned == steps[0]
    if rates is not None:
        assert own["rates"] == pytest.approx(rates)
        assert_equal(restarted.model, steady.model)


@pytest.mark.parametrize(("framework", "features"), [*((name, "") for name in FRAMEWORKS), ("transformers", "steps")])
def test_the_cap_ends_the_training_with_the_global_model(study: Study, framework: str, features: str) -> None:
    silo = PlayedSilo(total=2)
    assert_equal(silo.play(study, framework, features), silo.model)
    assert (len(silo.steps), silo.was_cut_short, silo.planned_rounds) == (2, True, 6)


@pytest.mark.parametrize("framework", ["lightning", "keras"])
def test_the_validation_of_an_average_is_not_sent(study: Study, framework: str) -> None:
    silo = PlayedSilo()
    assert_equal(silo.play(study, framework, "ema"), silo.model)
    assert (silo.losses, len(silo.steps)) == ([], 7)  # with the closing round
    assert "other weights" in silo.remarks


@pytest.mark.parametrize("framework", ["lightning", "transformers"])
def test_fedprox_keeps_a_trainer_near_the_global_model(study: Study, framework: str) -> None:
    models = []
    for total, mu in ((1, 0.0), (2, 0.0), (1, 50.0), (2, 50.0)):
        silo = PlayedSilo(total, strategy="FedProx", parameters={"mu": mu}, watched=True)
        silo.play(study, framework, "")
        assert silo.steps == [(4, 4)] * total
        models.append(np.concatenate([array.ravel() for array in silo.model.values()]))
    assert np.linalg.norm(models[3] - models[2]) < 0.7 * np.linalg.norm(models[1] - models[0])


@pytest.mark.parametrize(
    ("framework", "features", "said"),
    [
        ("lightning", "own-metric", "monitors val_other, which is local to each silo.*add {name: other} to spec"),
        ("transformers", "own-metric", "monitors eval_other"),
        ("keras", "own-metric", "monitors loss"),
        ("lightning", "inner-validation", "val_check_interval would validate the silo's own model"),
        ("lightning", "timed-validation", "set it to a number of batches"),
        ("lightning", "interval-inside-step", "make it a multiple of accumulate_grad_batches"),
        ("lightning", "steps-over-epochs", "also the number of batches in an epoch"),
        ("transformers", "inner-validation", "eval_steps to a multiple of 3"),
        ("lightning", "uncounted", "held-out examples cannot be counted"),
        ("keras", "uncounted", "held-out examples cannot be counted"),
        ("keras", "adapted", "'scale' is adapted to each silo's own data"),
    ],
)
def test_a_mistake_is_refused_before_any_training(study: Study, framework: str, features: str, said: str) -> None:
    with pytest.raises(ScriptError, match=said):
        (silo := PlayedSilo(plain_mean=False)).play(study, framework, features)
    assert not silo.steps


@pytest.mark.parametrize(
    ("framework", "features", "setting"),
    [
        ("lightning", "swa", "StochasticWeightAveraging"),
        ("transformers", "stopping", "load_best_model_at_end"),
        ("keras", "stopping", "restore_best_weights"),
    ],
)
def test_a_setting_that_needs_a_closing_round_is_refused_before_any_training(
    study: Study, framework: str, features: str, setting: str
) -> None:
    with pytest.raises(WrongResult, match=setting) as raised:
        (silo := PlayedSilo(plain_mean=False)).play(study, framework, features)
    assert (raised.value.code.name, silo.steps) == ("ClosingRoundUnsupported", [])


@pytest.mark.process
@pytest.mark.parametrize(("features", "code"), [(["stopping"], "MonitoredMetricWithheld"), ([], "")])
def test_a_withheld_metric_fails_the_job_only_if_it_is_monitored(study: Study, features: list[str], code: str) -> None:
    privacy = SMALL | {"minExamples": 20}  # the script declares 8 held-out examples
    run = study.simulate("with_keras.py", "{data}", "declared", *features, privacy=privacy)
    assert (run.outcome, run.code) == ("Failed" if code else "Complete", code)
    assert outcomes(run) == ["Committed"] * (1 if code else 6)


@pytest.mark.parametrize("features", ["long-interval", "steps-over-epochs"])
def test_the_sample_need_not_fit_the_interval(study: Study, features: str) -> None:
    class Answered(BaseException):
        pass

    class Server(PlayedSilo):
        reads_sample = True
        privacy = None

        def answer(self, answer: Any, tensors: Iterable[tuple[str, Any]] = (), save: Any = None) -> None:
            super().answer(answer, tensors)
            if self.model:
                raise Answered

    plain, with_interval = Server(), Server()
    for server, chosen in ((plain, ""), (with_interval, features)):
        with pytest.raises(Answered):
            server.play(study, "lightning", chosen)
    assert_equal(with_interval.model, plain.model)


@pytest.mark.parametrize(
    ("framework", "features", "held_out"),
    [*((name, "", 32) for name in FRAMEWORKS), ("keras", "split uncounted declared", 8)],
)
def test_a_test_silo_validates_each_model_as_a_training_silo_does(
    study: Study, framework: str, features: str, held_out: int
) -> None:
    (trains := PlayedSilo(total=1)).play(study, framework, features)
    tests = PlayedSilo(total=1, kind="evaluate")
    tests.model = trains.model
    with mock.patch.object(script, "_role", "Evaluate"):
        assert_equal(tests.play(study, framework, features), trains.model)
    assert (tests.steps, tests.counts, tests.losses) == ([], {held_out}, pytest.approx(trains.losses))


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_trainer_that_does_not_use_the_ranks_is_refused(study: Study, framework: str) -> None:
    silo = PlayedSilo()
    silo.ranks = 2
    with pytest.raises(ScriptError, match="number of ranks is 1, but Umbel has started 2"):
        silo.play(study, framework, "")


def test_only_a_trainer_can_be_attached() -> None:
    with mock.patch.object(script, "_run", LoopRun(PlayedSilo())):  # type: ignore[arg-type]
        with pytest.raises(ScriptError, match="was passed a dict; pass the Trainer"):
            script.attach({})
        with pytest.raises(ScriptError, match="a second time"):
            script.attach({})


def test_a_job_with_a_restart_and_a_test_silo(tmp_path: Path) -> None:
    study, framework, features = Study(tmp_path, [1, 1]), "keras", "plateau stopping"
    plain = alone(study, framework, features)
    study.mark("silo-1", "dies")
    silos = ["silo-1", {"name": "silo-2", "dataset": "silo-2", "role": "Evaluate"}]
    run = study.simulate(f"with_{framework}.py", "{data}", *features.split(), silos=silos)
    assert (run.outcome, outcomes(run).count("Abandoned")) == ("Complete", 1)
    for model in (run.model, *(result(run.path / "silos" / silo) for silo in study.data)):
        assert_equal(model, plain, atol=1e-4)


@pytest.mark.parametrize(
    ("framework", "features"),
    [*((name, "stopping") for name in FRAMEWORKS), ("lightning", "interval"), ("transformers", "steps")],
)
def test_a_trainer_validates_the_initial_model(framework: str, features: str, tmp_path: Path) -> None:
    class Answered(BaseException):
        pass

    class EvaluatesFirst(PlayedSilo):
        def answer(self, answer: Any, tensors: Iterable[tuple[str, Any]] = (), save: Any = None) -> None:
            if self.task.kind == "evaluate":
                raise Answered(answer)
            self._next = replace(self._next, kind="evaluate", round=0)
            super().answer(answer, ((name, np.zeros_like(array)) for name, array in tensors))

    study = Study(tmp_path, [1])
    with pytest.raises(Answered) as answered:
        EvaluatesFirst().play(study, framework, features)
    targets = study.rows[0][32:, 3]  # the job's model predicts zeros, unlike the one that the script has made
    assert answered.value.args[0] == Validated(32, {"loss": pytest.approx(np.mean(targets**2), rel=1e-5)})


@pytest.mark.process
def test_the_validation_of_the_initial_model_does_not_change_the_training(tmp_path: Path) -> None:
    """Lightning's validation draws a random number for its loader, which would change the order of the rows."""
    study = Study(tmp_path, [1])
    run = study.run("with_lightning.py", "{data}", evaluation={"initial": True})
    assert (run.outcome, run.warnings) == ("Complete", [])
    assert run.initial_metrics["loss"] > run.history[-1]["loss"]
    expected = alone(study, "lightning", "")
    for name, array in run.model.items():
        np.testing.assert_allclose(array, expected[name], atol=1e-5)
