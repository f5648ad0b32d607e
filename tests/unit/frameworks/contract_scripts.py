"""The scripts and schedules on which the contract of `federate` is tried."""

from functools import partial

import torch
from torch.optim import lr_scheduler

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
from .torch_scripts import (
    Accumulating,
    Annealed,
    Cached,
    Declared,
    LearnedLoss,
    MadeInTrain,
    Scaled,
    SteppedInEvaluate,
    Torch,
    Wrapped,
    X,
)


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


def one_round(silo, script):
    silo.train()
    assert silo.notices == list(getattr(script, "notices", ()))
    if isinstance(script, lightning_scripts.Validating | SteppedInEvaluate):
        silo.evaluate()
