"""The contract of test_contract.py, for scripts whose own hooks and counters meet a schedule or a restart."""

from copy import deepcopy
from functools import partial

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, IterableDataset

import umbel
from umbel.core import silo_state
from umbel.core.working_copy import kept_arrays

from . import framework_scripts, torch_scripts
from .contract_scripts import HALVING, SCHEDULERS, one_round
from .framework_scripts import Keras, Lightning
from .silo import Silo
from .torch_scripts import ROUNDS, ROWS, Torch

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]


def hooked(script, **hooks):
    for name, hook in hooks.items():
        setattr(script.module, name, hook)
    return script


def group(module):
    return module.trainer.optimizers[0].param_groups[0]


def in_epoch_one(change):
    return lambda module: module.current_epoch == 1 and change(module)


def frozen_at_the_start():
    script = Lightning(at_epoch_start=in_epoch_one(lambda module: module.backbone.requires_grad_(True)))
    return hooked(script, on_train_start=lambda module: module.backbone.requires_grad_(False))


def frozen_beside_finetuning():
    return Lightning(
        framework_scripts.unfreezing, at_epoch_start=in_epoch_one(lambda module: module.head.requires_grad_(False))
    )


def mode_at_the_start():
    return hooked(
        framework_scripts.with_a_mode(),
        on_train_start=lambda module: module.head.eval(),
        on_train_epoch_start=in_epoch_one(lambda module: module.head.train()),
    )


def rate_at_the_start():
    return hooked(Lightning(schedules=[(HALVING, "epoch")]), on_train_start=lambda module: group(module).update(lr=0.1))


def delayed_scheduler():
    return hooked(
        Lightning(schedules=[(SCHEDULERS["StepLR"], "step")]),
        lr_scheduler_step=lambda module, scheduler, metric: module.global_step > 8 and scheduler.step(),
    )


def side_effects_of_a_scheduler_step():
    def lr_scheduler_step(module, scheduler, metric):
        scheduler.step()
        module.calls += 1
        module.head.weight.data *= 1 - 0.1 * module.calls

    return hooked(Lightning(schedules=[(HALVING, "epoch")]), calls=0, lr_scheduler_step=lr_scheduler_step)


def two_optimizers():
    def training_step(module, batch):
        for optimizer in module.optimizers():
            optimizer.zero_grad()
            module.manual_backward(module(**batch)["loss"] * module.global_step / 48)
            optimizer.step()

    return hooked(
        Lightning(),
        automatic_optimization=False,
        training_step=training_step,
        configure_optimizers=lambda module: [torch.optim.SGD(part.parameters(), 0.05) for part in module.children()],
    )


class Stream(IterableDataset):
    def __iter__(self):
        return iter(ROWS)


class Streaming(Lightning):
    def app(self):
        return umbel.lightning.federate(self.module, lambda: self.trainer(1), lambda: (DataLoader(Stream()), None))


class WarmUpInHalfEpochs(framework_scripts.HalfEpochs):
    def __init__(self):
        Lightning.__init__(self, schedules=[(HALVING, "epoch")])
        self.module.on_train_batch_start = lambda module, *_: module.global_step < 2 and self.scale(module, 0.5)


class DecayInEvaluate(torch_scripts.SteppedInEvaluate):
    def __init__(self, schedule=None):
        Torch.__init__(self, schedule=schedule)

    def evaluate(self, model, batches):
        self.optimizer.param_groups[0]["lr"] /= 2
        return {"loss": 0}


class CountingSGD(torch.optim.SGD):
    steps = 0

    def step(self):
        self.steps += 1
        self.param_groups[0]["lr"] = 0.1 / self.steps
        super().step()


class AccumulatingLazily(Torch):
    def __init__(self):
        self.model, self.optimizer = torch_scripts.Net(), None

    def epoch(self, model, batches, number):
        self.optimizer = self.optimizer or torch.optim.SGD(model.parameters(), 0.05)
        torch_scripts.Accumulating.epoch(self, model, batches, number)


class WrappedLazily(torch_scripts.MadeInTrain):
    def epoch(self, model, batches, number):
        self.optimizer = self.optimizer or torch_scripts.WarmUp(torch.optim.SGD(model.parameters(), 0.05))
        super().epoch(model, batches, number)


def keras_rate_by_step(rate):
    import keras

    class ByStep(keras.callbacks.Callback):
        steps = 0

        def on_train_batch_begin(self, batch, logs=None):
            self.model.optimizer.learning_rate = rate(self)

    script = Keras()
    script.callbacks = [ByStep()]
    return script


def overflowing():
    """The first steps are skipped until the scale is small enough."""
    script = Keras(lambda shipped: shipped.LossScaleOptimizer(shipped.SGD(0.05), initial_scale=2.0**127))
    script.model.layers[0].bias.assign([-20.0])
    return script


SCRIPTS = {
    "Lightning, on_train_start freezes": frozen_at_the_start,
    "Lightning, on_train_start sets a mode": mode_at_the_start,
    "Lightning, on_train_start sets a scheduler's rate": rate_at_the_start,
    "Lightning, a hook freezes beside BaseFinetuning": frozen_beside_finetuning,
    "Lightning, lr_scheduler_step": delayed_scheduler,
    "Lightning, the steps of two optimizers": two_optimizers,
    "Lightning, a loader without a length": partial(Streaming, schedules=[(SCHEDULERS["StepLR"], "step")]),
    "Lightning, a warm-up and a scheduler in half epochs": WarmUpInHalfEpochs,
    "torch, evaluate sets the rate": DecayInEvaluate,
    "torch, evaluate sets a scheduler's rate": partial(DecayInEvaluate, HALVING),
    "torch, an optimizer with a counter": partial(Torch, CountingSGD),
    "torch, leftover gradients of an optimizer that train makes": AccumulatingLazily,
    "torch, a warm-up that train makes": WrappedLazily,
    "Keras, a callback reads the iterations": partial(
        keras_rate_by_step, lambda callback: 0.01 * int(callback.model.optimizer.iterations.numpy())
    ),
    "Keras, a loss scale that overflows at first": overflowing,
}


def assert_plain(silo, expected):
    for tensor, values in expected.items():
        np.testing.assert_allclose(silo.model[tensor], values, atol=1e-6, err_msg=tensor)


@pytest.mark.parametrize("name", SCRIPTS)
def test_rounds_with_a_restart_equal_the_epochs_of_the_plain_script(name, tmp_path):
    script = SCRIPTS[name]()
    silo = Silo(script.app(), rounds=ROUNDS, state={}, state_dir=tmp_path)
    for number in range(ROUNDS):
        silo.app = SCRIPTS[name]().app() if number == 2 else silo.app
        one_round(silo, script)
        silo.settings["state"] = silo_state.from_bytes(silo_state.to_bytes(kept_arrays(silo.settings["state"])))
    assert_plain(silo, SCRIPTS[name]().plain())


@pytest.mark.parametrize("make", [DecayInEvaluate, partial(Torch, CountingSGD)])
def test_simulated_silos_share_no_rate_and_no_counter(make, tmp_path_factory):
    script = make()
    app = script.app()
    silos = [Silo(deepcopy(app), rounds=ROUNDS, state={}, state_dir=tmp_path_factory.mktemp("silo")) for _ in range(2)]
    for silo in silos * ROUNDS:
        one_round(silo, script)
    for silo in silos:
        assert_plain(silo, make().plain())


def test_the_hooks_of_an_epoch_count_once_if_it_ends_within_a_round():
    script, rates = framework_scripts.HalfEpochs(), {}
    script.trainer = lambda rounds: script.package.Trainer(max_steps=4 * rounds, accelerator="cpu", barebones=True)
    script.module.on_after_backward = lambda module: rates.update({module.current_epoch: group(module)["lr"]})
    silo = Silo(script.app(), rounds=ROUNDS, state={})
    for _ in range(ROUNDS):
        silo.train()
    assert rates == pytest.approx({epoch: 0.05 * 1.5 * 0.8 * (0.5 * 0.8) ** epoch for epoch in range(3)})


def count(callback, *_):
    callback.steps += 1
    return 0.01 * callback.steps


def with_a_progress_bar():
    from tqdm.keras import TqdmCallback

    script = Keras()
    script.callbacks = [TqdmCallback(verbose=0, disable=True)]
    return script


@pytest.mark.parametrize("make", [with_a_progress_bar, side_effects_of_a_scheduler_step])
def test_harmless_hooks_give_the_plain_result_without_a_notice(make):
    silo = Silo((script := make()).app(), rounds=ROUNDS, state={})
    for _ in range(ROUNDS):
        one_round(silo, script)
    assert_plain(silo, make().plain())


def test_a_scheduler_step_may_use_what_the_training_sets_up():
    script = hooked(
        Lightning(schedules=[(HALVING, "epoch")]),
        on_train_start=lambda module: setattr(module, "rates", []),
        lr_scheduler_step=lambda module, scheduler, _: (module.rates.append(scheduler.get_last_lr()), scheduler.step()),
    )
    silo = Silo(script.app(), rounds=ROUNDS, state={})
    for _ in range(ROUNDS):
        silo.app = script.app()
        silo.train()
    assert silo.notices == ["own scheduler step"]
    assert_plain(silo, script.plain())


def test_the_iterations_include_a_fit_without_callbacks():
    seen = []
    script = keras_rate_by_step(lambda callback: seen.append(int(callback.model.optimizer.iterations.numpy())) or 0.05)

    def fit_twice(model, data):
        Keras.fit(script, model, data)
        model.fit(*data, batch_size=2, verbose=0)

    script.fit = fit_twice
    silo = Silo(script.app(), rounds=ROUNDS, state={})
    silo.train()
    silo.train()
    assert seen == [0, 1, 2, 6, 7, 8]


def test_an_evaluation_sees_its_own_rate_without_reading_the_state_of_the_optimizer():
    script = Torch(torch.optim.Adam)

    def train(model, batches, ctx):
        script.optimizer.param_groups[0]["lr"] = ctx.config["rate"]
        script.epoch(model, batches, ctx.round)

    def evaluate(model, batches):
        return {"rate": script.optimizer.param_groups[0]["lr"]}

    app = umbel.torch.federate(script.model, train, evaluate, lambda: (torch_scripts.LOADER, torch_scripts.LOADER))
    silos = [Silo(deepcopy(app), config={"rate": rate}, state={}) for rate in (0.5, 0.25)]
    for silo in silos:
        silo.train()
        silo.settings["state"]["umbel/adapter/optimizer/0"] = object()  # cannot be hashed as bytes, or loaded
    assert [silo.evaluate()["rate"] for silo in silos] == [0.5, 0.25]
