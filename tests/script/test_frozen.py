"""``send_frozen=False`` in the script's own process, where `PlayedSilo` stands in for the silo and the server."""

from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pytest

from umbel import script
from umbel.script import frozen_check
from umbel.script.errors import FrozenChanged, ScriptError

from .played_silo import PlayedSilo, alone, assert_equal
from .study import Study

pytestmark = [pytest.mark.filterwarnings("ignore")]  # the frameworks' own warnings


@pytest.fixture
def study(tmp_path: Path) -> Study:
    return Study(tmp_path, [1])


class EndingSilo(PlayedSilo):
    """Also tells the run that its script has ended, as the script's process does."""

    def answer(self, *args: Any, **kwargs: Any) -> None:
        self.run = script._run
        super().answer(*args, **kwargs)

    def play_to_end(self, study: Study, features: str) -> None:
        self.play(study, "backbone", features)
        assert self.run is not None
        self.run.end()


@pytest.mark.frameworks
@pytest.mark.parametrize(
    ("framework", "sent"),
    [
        ("backbone", "head.weight head.bias running_mean running_var num_batches_tracked"),
        ("lightning", "head.weight head.bias"),
        ("transformers", "layers.3.weight layers.3.bias"),
        ("keras", "head.kernel head.bias norm.moving_mean norm.moving_variance"),
    ],
)
def test_only_trained_weights_and_buffers_are_sent_also_after_a_restart(
    study: Study, framework: str, sent: str
) -> None:
    plain = alone(study, framework, "frozen")
    silo = PlayedSilo(kills_within=() if framework == "backbone" else (2,))  # it can resume only trainers
    assert_equal(silo.play(study, framework, "frozen local"), plain)
    assert {name.removeprefix("backbone.2.") for name in silo.model} == set(sent.split())
    assert {*silo.model, *silo.frozen} == plain.keys() - {"rates"}


@pytest.mark.frameworks
@pytest.mark.parametrize("framework", ["backbone", "keras"])
def test_by_default_every_weight_is_sent(study: Study, framework: str) -> None:
    silo = PlayedSilo()
    assert_equal(silo.play(study, framework, "frozen"), silo.model)


@pytest.mark.frameworks
@pytest.mark.parametrize(
    ("framework", "features", "fault", "updates"),
    [
        ("backbone", "unfreezes", "'backbone.1.weight' has been unfrozen", 1),
        ("backbone", "decays", "'backbone.1.weight' has changed", 1),
        ("backbone", "writes-one", "'backbone.1.weight' has changed", 1),  # needs torch's private `_version`
        ("backbone", "hides-one", "'backbone.1.weight' has changed", 3),
        ("backbone", "hides-one afterward closes", "'backbone.1.weight' has changed", 3),
        ("lightning", "finetuning", "'backbone.0.weight' has been unfrozen", 2),
        ("keras", "frozen unfreezes", "'inner.kernel' has been unfrozen", 1),
        ("keras", "frozen decays", "'inner.kernel' has changed", 2),
    ],
)
def test_a_frozen_weight_that_changes_is_an_error(
    study: Study, framework: str, features: str, fault: str, updates: int
) -> None:
    silo = PlayedSilo()
    with pytest.raises(FrozenChanged, match=f"{fault}, but send_frozen=False"):
        silo.play(study, framework, f"local {features}")
    assert len(silo.steps) == updates


@pytest.mark.frameworks
@pytest.mark.parametrize("then", ["", "new-head", "casts", "closes"])
def test_a_hidden_change_is_found_after_a_break(study: Study, then: str) -> None:
    with pytest.raises(FrozenChanged, match=r"'backbone\.1\.weight' has changed"):
        EndingSilo().play_to_end(study, f"local hides-one breaks {then}")


@pytest.mark.frameworks
@pytest.mark.parametrize("features", ["frozen full-eval", "frozen full-eval local"])
def test_a_test_silo_may_evaluate_in_half_precision(study: Study, features: str) -> None:
    (trains := PlayedSilo(total=1)).play(study, "transformers", features)
    tests = PlayedSilo(total=1, kind="evaluate")
    tests.model = trains.model
    with mock.patch.object(script, "_role", "Evaluate"):
        tests.play(study, "transformers", features)
    assert tests.losses == pytest.approx(trains.losses, rel=0.01)


@pytest.mark.frameworks
@pytest.mark.parametrize(
    ("features", "is_unsent"),
    [
        ("reloads", False),
        ("trainable", False),
        ("decays afterward", True),
        ("unfreezes afterward breaks", True),
        ("breaks casts", True),
        ("breaks new-head", False),
    ],
)
def test_what_leaves_the_jobs_model_correct_is_accepted(study: Study, features: str, is_unsent: bool) -> None:
    silo = EndingSilo()
    silo.play_to_end(study, f"local {features}")
    assert (silo.remarks, silo.last_message.late_report) == (set(), is_unsent)


@pytest.mark.frameworks
def test_the_rounds_read_only_a_sample_of_the_frozen_weights(study: Study) -> None:
    from umbel.script import torch_weights

    with (
        mock.patch.object(frozen_check, "digest", wraps=frozen_check.digest) as digest,
        mock.patch.object(torch_weights, "take_checksums", wraps=torch_weights.take_checksums) as take_checksums,
    ):
        EndingSilo().play_to_end(study, "local")
    assert [call.args[0].size for call in digest.call_args_list].count(128 * 128) == 1  # at the end
    assert max(sample.numel() for call in take_checksums.call_args_list for sample in call.args[0]) == 1024


@pytest.mark.frameworks
def test_a_private_frozen_weight_may_change() -> None:
    import torch

    from umbel.script.torch_weights import TorchWeights

    module = torch.nn.Linear(2, 2).requires_grad_(False)
    weights = TorchWeights(module, send_frozen=False)
    weights.record_frozen()
    weights.set([("bias", np.ones(2, np.float32))])  # the silo loads its private parameters with the job's model
    assert dict(weights.get())["bias"].tolist() == [1, 1]


def test_a_dict_of_arrays_rejects_the_argument() -> None:
    with pytest.raises(ScriptError, match="send_frozen=False needs a torch module"):
        script.rounds(range(1), {"w": np.zeros(1)}, examples=1, send_frozen=False)


def test_the_argument_is_a_boolean() -> None:
    with pytest.raises(ValueError, match="send_frozen is 'no'; it must be True or False"):
        script.attach(object(), send_frozen="no")  # type: ignore[arg-type]
