"""The contract of every adapter: R rounds give what the plain script gives in R epochs.

Each row is a script. `plain` trains it without Umbel. The silo trains it once with one client object, and once with a
new one in each round: then only the model and the committed state are passed on, as bytes. A third time, each round
has a new process.
"""

from __future__ import annotations

import subprocess
import sys
from copy import deepcopy
from functools import cache, partial

import numpy as np
import pytest
import torch
from torch.optim import lr_scheduler

import umbel
from umbel.core import silo_state
from umbel.core.working_copy import kept_arrays
from umbel.sdk.gradient_additions import GradientAdditions

from . import keras_and_jax_scripts, lightning_scripts, trainer_scripts
from .framework_scripts import (
    AnnealedLoss,
    HalfEpochs,
    HuggingFace,
    Jax,
    Keras,
    Lightning,
    decay_once,
    decay_polynomially,
    freeze_for_two_epochs,
    keras_schedule,
    unfreezing,
    with_a_mode,
    with_own_callback,
)
from .silo import Silo, child_environment, unused
from .torch_scripts import (
    LOADER,
    ROUNDS,
    Accumulating,
    Annealed,
    Cached,
    Declared,
    LearnedLoss,
    MadeInTrain,
    Net,
    Scaled,
    SteppedInEvaluate,
    Torch,
    Wrapped,
    X,
    Y,
)

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]


def with_steps_per_epoch(steps):
    script = Keras()
    script.fit = partial(script.fit, steps_per_epoch=steps)
    return script


def warm_up_and_decay(optimizer):
    parts = [lr_scheduler.LinearLR(optimizer, 0.2, total_iters=2), lr_scheduler.ExponentialLR(optimizer, 0.9)]
    return lr_scheduler.SequentialLR(optimizer, parts, [2])


HALVING = partial(lr_scheduler.ExponentialLR, gamma=0.5)
WARMING = partial(lr_scheduler.LinearLR, start_factor=0.5, total_iters=3)  # it sets the rate as soon as it is made
SCHEDULERS = {
    "StepLR": partial(lr_scheduler.StepLR, step_size=2, gamma=0.9),
    "MultiStepLR": partial(lr_scheduler.MultiStepLR, milestones=[1, 3, 14], gamma=0.5),
    "LambdaLR": partial(lr_scheduler.LambdaLR, lr_lambda=lambda step: 1 / (1 + step)),
    "PolynomialLR": partial(lr_scheduler.PolynomialLR, total_iters=30, power=2),
    "CosineAnnealingLR": partial(lr_scheduler.CosineAnnealingLR, T_max=24),
    "CosineAnnealingWarmRestarts": partial(lr_scheduler.CosineAnnealingWarmRestarts, T_0=2, T_mult=2),
    "OneCycleLR": partial(lr_scheduler.OneCycleLR, max_lr=0.1, total_steps=24, cycle_momentum=False),
    "CyclicLR": partial(lr_scheduler.CyclicLR, base_lr=0.01, max_lr=0.1, step_size_up=5, cycle_momentum=False),
    "SequentialLR": warm_up_and_decay,
}
OF_TRAINER = {
    **dict.fromkeys(("linear", "cosine", "polynomial", "constant_with_warmup", "inverse_sqrt"), None),
    "cosine_with_restarts": {"num_cycles": 2},
    "cosine_with_min_lr": {"min_lr": 0.005},
    "warmup_stable_decay": {"num_decay_steps": 9},
}
SCRIPTS = {
    "torch, kept SGD": Torch,
    "torch, kept Adam": partial(Torch, torch.optim.Adam),
    "torch, a group that is added later": partial(Torch, add_group_in=2),
    **{f"torch, kept {name}": partial(Torch, schedule=make) for name, make in SCHEDULERS.items()},
    "torch, an optimizer that the first epoch makes": MadeInTrain,
    "torch, the first epoch makes both": partial(MadeInTrain, warm_up_and_decay),
    "torch, a scheduler that the first epoch makes": partial(MadeInTrain, WARMING, before=True),
    "torch, a new scheduler for the kept optimizer": partial(MadeInTrain, HALVING, before=True, anew=["scheduler"]),
    "torch, both are new, and outlive the epoch": partial(MadeInTrain, WARMING, anew=["optimizer", "scheduler"]),
    "torch, a hand-written warm-up": Wrapped,
    "torch, gradients that are left over": Accumulating,
    "torch, a parameter outside the module": LearnedLoss,
    "torch, attributes of the module": Annealed,
    "torch, a cache behind a flag": Cached,
    "torch, what keep declares": Declared,
    "torch, a GradScaler": Scaled,
    "torch, a step in evaluate": partial(SteppedInEvaluate, HALVING),
    "torch, ReduceLROnPlateau in evaluate": partial(
        SteppedInEvaluate, partial(lr_scheduler.ReduceLROnPlateau, factor=0.5, patience=0, threshold=0.95)
    ),
    **{
        f"Lightning keeps {kept}": partial(
            Lightning, schedules=[(WARMING, "epoch"), (SCHEDULERS["StepLR"], "step")], kept=kept
        )
        for kept in ("optimizer", "schedulers", "both")
    },
    **{f"Lightning, {name}": partial(Lightning, schedules=[(make, "step")]) for name, make in SCHEDULERS.items()},
    "Lightning, two schedulers": partial(Lightning, schedules=[(SCHEDULERS["StepLR"], "step"), (HALVING, "epoch")]),
    "Lightning, accumulation": partial(Lightning, schedules=[(HALVING, "step")], accumulate_grad_batches=4),
    "Lightning, GradientAccumulationScheduler": partial(
        Lightning,
        lambda shipped: [shipped.GradientAccumulationScheduler({0: 3, 1: 2, 3: 4})],
        [(SCHEDULERS["StepLR"], "step")],
    ),
    "Lightning, BaseFinetuning": partial(Lightning, unfreezing, [(HALVING, "epoch")]),
    "Lightning, BackboneFinetuning": partial(Lightning, lambda shipped: [shipped.BackboneFinetuning(1)]),
    "Lightning, a hook that unfreezes": partial(Lightning, at_epoch_start=freeze_for_two_epochs),
    "Lightning, a hook that reads the totals": partial(Lightning, at_epoch_start=decay_polynomially),
    "Lightning, a hook that sets the rate once": partial(Lightning, at_epoch_start=decay_once),
    "Lightning, a hook beside a scheduler": partial(
        Lightning, schedules=[(HALVING, "epoch")], at_epoch_start=decay_once
    ),
    "Lightning, hooks in rounds of half an epoch": HalfEpochs,
    "Lightning, a hook that sets a mode": with_a_mode,
    **lightning_scripts.SCRIPTS,
    **trainer_scripts.rows(Lightning, HuggingFace),
    "Trainer, a loss that reads the counters": partial(AnnealedLoss, "constant"),
    **{f"Trainer, {name}": partial(HuggingFace, name, lr_scheduler_kwargs=it) for name, it in OF_TRAINER.items()},
    "Trainer, accumulation": partial(HuggingFace, "linear", gradient_accumulation_steps=4),
    "Keras, ExponentialDecay": keras_schedule("ExponentialDecay", 0.1, 3, 0.5),
    "Keras, CosineDecay with Adam": keras_schedule("CosineDecay", 0.1, 12, kind="Adam"),
    "Keras, PiecewiseConstantDecay": keras_schedule("PiecewiseConstantDecay", [4], [0.1, 0.01]),
    "Keras, accumulation": partial(Keras, lambda shipped: shipped.SGD(0.05, gradient_accumulation_steps=2)),
    "Keras, LearningRateScheduler": partial(Keras, rate=lambda epoch, rate: rate if epoch < 2 else rate / 2),
    "Keras, initial_epoch": partial(Keras, rate=lambda epoch, rate: rate / (1 + epoch), counts_epochs=True),
    "Keras, a callback of its own": partial(with_own_callback, lambda epoch, rate: rate / 2 if epoch == 1 else rate),
    "Keras, steps_per_epoch that cover the data": partial(with_steps_per_epoch, len(X) // 2),
    "JAX": Jax,
    **keras_and_jax_scripts.SCRIPTS,
}
# Keras compiles for seconds in each new process, so it gets one row there for each kind of state that it stores.
IN_NEW_PROCESSES = [name for name in SCRIPTS if not name.startswith("Keras")]
IN_NEW_PROCESSES += ["Keras, PiecewiseConstantDecay", "Keras, LearningRateScheduler"]
IN_NEW_PROCESSES += [name for name in keras_and_jax_scripts.SCRIPTS if name.startswith("Keras")]


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@cache
def plain(name):
    return SCRIPTS[name]().plain()


def one_round(silo, script):
    silo.train()
    assert silo.notices == list(getattr(script, "notices", ()))
    if isinstance(script, lightning_scripts.Validating | SteppedInEvaluate):
        silo.evaluate()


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


def ignoring_the_round():
    script = Keras(rate=lambda epoch: 0.1, counts_epochs=True)
    script.fit_round = lambda model, data, ctx: script.fit(model, data)
    return script


def annealing_with_the_context():
    script = AnnealedLoss("constant")
    script.app = lambda: umbel.transformers.federate(
        Net, lambda model, data, ctx: script.trainer(model, data), lambda: (script.rows, None)
    )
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
        (ignoring_the_round, "own epochs"),
        (partial(Keras, lambda shipped: shipped.SGD(0.05, use_ema=True)), "use_ema"),
        (annealing_with_the_context, "own counters"),
    ],
)
def test_what_does_not_go_on_over_the_rounds_trains_with_a_notice(script, notice):
    silo = Silo(script().app(), rounds=ROUNDS)
    before = {name: array.copy() for name, array in silo.model.items()}
    silo.train()
    assert silo.notices == [notice]
    assert any((silo.model[name] != array).any() for name, array in before.items())


def test_keras_says_that_the_epochs_go_on_if_a_round_has_several():
    script = Keras(rate=lambda epoch: 0.1 / (1 + epoch))
    silo = Silo(
        umbel.keras.federate(script.model, lambda m, d: script.fit(m, d, epochs=2), unused, lambda: ((X, Y), None)),
        state={},
    )
    assert [silo.train() and silo.notices for _ in range(2)] == [[], ["continued epochs"]]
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
    with pytest.raises(umbel.Unsupported, match="make all its schedulers in `configure_optimizers`"):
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
