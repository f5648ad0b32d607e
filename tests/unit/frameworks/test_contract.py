"""The contract of every adapter: R rounds give what the plain script gives in R epochs.

Each row is a script. `plain` trains it without Umbel. The silo trains it once with one client object, and once with a
new one in each round: then only the model and the committed state are passed on, as bytes. A third time, each round
has a new process.
"""

import subprocess
import sys
from copy import deepcopy
from functools import cache, partial

import numpy as np
import pytest

import umbel
from umbel.core import silo_state
from umbel.core.working_copy import kept_arrays
from umbel.sdk.gradient_additions import GradientAdditions

from . import keras_and_jax_scripts
from .contract_scripts import (
    HALVING,
    IN_NEW_PROCESSES,
    SCRIPTS,
    WARMING,
    one_round,
    with_steps_per_epoch,
)
from .framework_scripts import (
    HuggingFace,
    Keras,
    Lightning,
    decay_once,
    unfreezing,
)
from .silo import Silo, child_environment, unused
from .torch_scripts import (
    LOADER,
    ROUNDS,
    Accumulating,
    Annealed,
    Declared,
    LearnedLoss,
    Scaled,
    Torch,
    Wrapped,
    X,
    Y,
)

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@cache
def plain(name):
    return SCRIPTS[name]().plain()


@pytest.mark.parametrize("name", SCRIPTS)
def test_rounds_equal_the_epochs_of_the_plain_script(name, tmp_path):
    for restarts in (False, True):
        (folder := tmp_path / str(restarts)).mkdir()
        script = SCRIPTS[name]()
        silo = Silo(script.app(), rounds=ROUNDS, state={}, state_dir=folder)
        for _ in range(ROUNDS):
            silo.app = SCRIPTS[name]().app() if restarts else silo.app
            one_round(silo, script)
            silo.settings["state"] = silo_state.from_bytes(silo_state.to_bytes(kept_arrays(silo.settings["state"])))
        for tensor, values in plain(name).items():
            np.testing.assert_allclose(silo.model[tensor], values, atol=1e-6, err_msg=f"{tensor}, {restarts=}")


def test_they_do_so_with_a_new_process_in_each_round(tmp_path):
    environment = child_environment() | {"KERAS_BACKEND": "jax"}
    for number in range(1, ROUNDS + 1):
        command = [sys.executable, "-m", "frameworks.new_processes", str(number)]
        ended = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
        assert ended.returncode == 0, ended.stderr
    for place, name in enumerate(IN_NEW_PROCESSES):
        model = silo_state.from_bytes((tmp_path / str(place) / "model").read_bytes())
        for tensor, values in plain(name).items():
            np.testing.assert_allclose(model[tensor], values, atol=1e-6, err_msg=f"{name}: {tensor}")


def test_a_silo_that_has_missed_rounds_unfreezes_like_the_others():
    steady, late = (Silo(Lightning(unfreezing).app(), rounds=ROUNDS) for _ in range(2))
    steady.train()
    steady.train()
    late.model, late.round = dict(steady.model), steady.round
    assert late.train() == steady.train()
    np.testing.assert_equal(late.model, steady.model)


@pytest.mark.parametrize(
    "script", [Wrapped, Accumulating, LearnedLoss, *keras_and_jax_scripts.SCRIPTS.values(), Annealed, Declared, Scaled]
)
def test_simulated_silos_do_not_share_what_is_beside_an_optimizer(script):
    app = script().app()
    silos = [Silo(deepcopy(app), rounds=ROUNDS, state={}) for _ in range(2)]
    for silo in silos * ROUNDS:
        silo.train()
    for tensor, values in script().plain().items():
        np.testing.assert_allclose([silo.model[tensor] for silo in silos], [values] * 2, atol=1e-6, err_msg=tensor)


@pytest.mark.parametrize(("schedules", "notices"), [([], []), ([(HALVING, "epoch")], ["rate of a hook"])])
def test_the_rate_of_a_hook_outlasts_a_missed_round_or_is_lost_with_a_notice(schedules, notices):
    script, rates = Lightning(schedules=schedules, at_epoch_start=decay_once), []
    script.module.on_before_optimizer_step = lambda _, optimizer: rates.append(optimizer.param_groups[0]["lr"])
    silo = Silo(script.app(), rounds=ROUNDS, state={})
    silo.train()
    silo.train()
    silo.round += 1
    silo.train()
    assert silo.notices == notices
    assert rates[-1] == pytest.approx(0.05 / 8 if schedules else 0.05 * 0.3)


def test_the_plan_counts_the_steps_of_the_rounds_own_accumulation():
    silo = Silo(SCRIPTS["Lightning, GradientAccumulationScheduler"]().app(), rounds=ROUNDS)
    assert [silo.train(cut_at=1).planned for _ in range(ROUNDS)] == [2, 3, 3, 2]


def with_keras_callback():
    import keras

    script = Keras()
    script.callbacks = [keras.callbacks.ReduceLROnPlateau("loss")]
    return script


def setting_the_weight_decay():
    import keras

    script = Keras()
    change = partial(setattr, script.model.optimizer, "weight_decay", 0.1)
    script.callbacks = [keras.callbacks.LambdaCallback(on_epoch_end=lambda *_: change())]
    return script


def changing_a_group(module):
    module.trainer.optimizers[0].param_groups[0]["params"].pop()


@pytest.mark.parametrize(
    ("script", "notice"),
    [
        (partial(Lightning, lambda it: [it.EarlyStopping("loss", strict=False)]), "EarlyStopping begins again"),
        (partial(Lightning, lambda it: [it.StochasticWeightAveraging(0.01)]), "StochasticWeightAveraging begins again"),
        (partial(Lightning, at_epoch_start=changing_a_group), "own group"),
        (partial(HuggingFace, "reduce_lr_on_plateau", eval_strategy="epoch"), "ReduceLROnPlateau begins again"),
        (with_keras_callback, "ReduceLROnPlateau begins again"),
        (partial(with_steps_per_epoch, 1), "same rows"),
        (setting_the_weight_decay, "variable optimizer.weight_decay"),
        (partial(Keras, lambda shipped: shipped.SGD(0.05, use_ema=True)), "use_ema"),
    ],
)
def test_what_does_not_go_on_over_the_rounds_trains_with_a_notice(script, notice):
    silo = Silo(script().app(), rounds=ROUNDS)
    before = {name: array.copy() for name, array in silo.model.items()}
    silo.train()
    assert (silo.notices, silo.codes) == ([notice], [])
    assert any((silo.model[name] != array).any() for name, array in before.items())


def test_keras_epochs_go_on_if_a_round_has_several():
    script = Keras(rate=lambda epoch: 0.1 / (1 + epoch))
    silo = Silo(
        umbel.keras.federate(script.model, lambda m, d: script.fit(m, d, epochs=2), unused, lambda: ((X, Y), None)),
        state={},
    )
    assert [silo.train() and silo.notices for _ in range(2)] == [[], []]
    assert float(script.model.optimizer.learning_rate) == pytest.approx(0.1 / 4)


def test_keras_refuses_a_schedule_for_one_round_that_would_go_below_zero():
    silo = Silo(Keras(rate=lambda epoch: 0.1 * (0.5 - epoch)).app(), state={})
    silo.train()
    with pytest.raises(umbel.Unsupported, match=r"has become -0.05, .* write fit\(…, initial_epoch=0\)"):
        silo.train()


def test_lightning_refuses_schedulers_of_one_optimizer_that_are_made_in_two_places():
    module = Lightning(schedules=[(HALVING, "epoch")], kept="both").module()
    module.configure_optimizers = lambda: ([module.optimizer], [*module.schedulers, WARMING(module.optimizer)])
    silo = Silo(umbel.lightning.federate(module, lambda: Lightning().trainer(1), lambda: (LOADER, None)))
    with pytest.raises(umbel.Unsupported, match="create all its schedulers in `configure_optimizers`"):
        silo.train()


@pytest.mark.parametrize("correction", [0.1, 0])
def test_a_layer_that_train_freezes_stays_and_the_strategy_learns_that_it_was_not_corrected(correction):
    script = Torch()
    script.epoch = lambda model, *rest: model.backbone.requires_grad_(False) and Torch.epoch(script, model, *rest)
    silo = Silo(script.app())
    before = {name: array.copy() for name, array in silo.model.items()}
    corrections = {name: np.full_like(array, correction) for name, array in before.items()}
    silo.settings["gradient_additions"] = GradientAdditions(correction=corrections, plain_rate=0.05)
    silo.train()
    assert (silo.notices, silo.settings["gradient_additions"].uncorrected) == ([], {"backbone.weight", "backbone.bias"})
    assert [name for name in before if (silo.model[name] != before[name]).any()] == ["head.weight", "head.bias"]
