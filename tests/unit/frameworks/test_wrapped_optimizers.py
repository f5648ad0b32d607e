"""An optimizer that wraps another one shares its groups, and often its state. Rounds still equal the plain epochs."""

from copy import deepcopy
from functools import partial

import numpy as np
import pytest
import torch
from torch.optim.lr_scheduler import ExponentialLR

from .silo import Silo
from .torch_scripts import ROUNDS, LearnedLoss, SteppedInEvaluate, Torch

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]
HALVING = partial(ExponentialLR, gamma=0.5)


class Lookahead(torch.optim.Optimizer):
    """Zhang et al. (2019), with k = 4. Like most wrappers, it skips `Optimizer.__init__`, so its steps run no hook."""

    def __init__(self, inner):
        self.inner, self.param_groups, self.zero_grad = inner, inner.param_groups, inner.zero_grad
        self.state, self.steps = {}, 0

    def step(self):
        self.inner.step()
        self.steps += 1
        for fast in self.param_groups[0]["params"] if self.steps % 4 == 0 else ():
            slow = self.state.setdefault(fast, {"slow": fast.data.clone()})["slow"]
            fast.data.copy_(slow.lerp_(fast.data, 0.5))


def accelerated(optimizer):
    from accelerate import Accelerator

    return Accelerator(cpu=True).prepare(optimizer)


def wrapped(wrap, scheduled):
    script = SteppedInEvaluate(HALVING) if scheduled == "in evaluate" else Torch(torch.optim.Adam)
    inner, script.optimizer = script.optimizer, wrap(script.optimizer)
    if scheduled in ("inner", "wrapper"):
        script.scheduler = HALVING(inner if scheduled == "inner" else script.optimizer)
    return script


class MixedPrecision(Torch):
    """As under ``Accelerator(mixed_precision="fp16")``, which needs a GPU. The first steps overflow."""

    def __init__(self):
        super().__init__()
        wrapper = type(accelerated(self.optimizer))
        self.optimizer = wrapper(self.optimizer, scaler=torch.amp.GradScaler("cpu", init_scale=2.0**19))

    def epoch(self, model, batches, number):
        for batch in batches:
            self.optimizer.zero_grad()
            self.optimizer.scaler.scale(model(**batch)["loss"].half().float()).backward()
            self.optimizer.step()


class BareTensors(Lookahead):
    """A wrapper with k = 1, whose state has a tensor under each ``key(parameter)``."""

    def __init__(self, inner, key=lambda parameter: parameter):
        super().__init__(inner)
        self.key = key

    def step(self):
        self.inner.step()
        for fast in self.param_groups[0]["params"]:
            fast.data.copy_(self.state.setdefault(self.key(fast), fast.data.clone()).lerp_(fast.data, 0.5))


def by_index(inner):
    indexes = {parameter: index for index, parameter in enumerate(inner.param_groups[0]["params"])}
    return BareTensors(inner, indexes.get)


class Reloaded(Torch):
    """`load_state_dict` gives the inner optimizer new groups, which the wrapper does not share."""

    def __init__(self):
        super().__init__(lambda parameters, lr: Lookahead(torch.optim.Adam(parameters, lr)))

    def epoch(self, model, batches, number):
        self.optimizer.inner.load_state_dict(self.optimizer.inner.state_dict())
        super().epoch(model, batches, number)


class Pausing(Torch):
    """In the second epoch, only the wrapper's scheduler makes a step."""

    def __init__(self):
        super().__init__(lambda parameters, lr: Lookahead(torch.optim.Adam(parameters, lr)), HALVING)

    def epoch(self, model, batches, number):
        super().epoch(model, [batch for batch in batches if number != 2], number)


class Combined(torch.optim.Optimizer):
    def __init__(self, *parts):
        self.parts = parts
        super().__init__([group for part in parts for group in part.param_groups], {})

    def step(self):
        for part in self.parts:
            part.step()


class PartlyOutside(LearnedLoss):
    """One of two wrapped optimizers has no parameter of the module."""

    def __init__(self):
        super().__init__()
        self.optimizer = Combined(*(torch.optim.SGD(it, 0.02) for it in (self.model.parameters(), [self.log_variance])))
        self.scheduler = HALVING(self.optimizer)

    def epoch(self, model, batches, number):
        super().epoch(model, batches, number)
        self.scheduler.step()


SCRIPTS = {
    f"{wrap.__name__}, scheduler: {scheduled}": partial(wrapped, wrap, scheduled)
    for wrap in (accelerated, Lookahead)
    for scheduled in ("none", "inner", "wrapper", "in evaluate")
} | {
    "mixed precision": MixedPrecision,
    "bare tensors": partial(wrapped, BareTensors, "none"),
    "state by id": partial(wrapped, partial(BareTensors, key=id), "none"),
    "state by index": partial(wrapped, by_index, "none"),
    "reloaded": Reloaded,
    "pausing": Pausing,
    "partly outside": PartlyOutside,
}


@pytest.mark.parametrize("name", SCRIPTS)
@pytest.mark.parametrize("how", ["alone", "restarted", "simulated"])
def test_rounds_equal_the_plain_epochs(name, how, tmp_path_factory):
    app = (script := SCRIPTS[name]()).app()
    apps = [deepcopy(app), deepcopy(app)] if how == "simulated" else [app]
    silos = [Silo(own, rounds=ROUNDS, state={}, state_dir=tmp_path_factory.mktemp("silo")) for own in apps]
    for silo in silos * ROUNDS:
        silo.app = SCRIPTS[name]().app() if how == "restarted" else silo.app
        silo.train()
        assert set(silo.notices) == set(getattr(script, "notices", ()))
        if isinstance(script, SteppedInEvaluate):
            silo.evaluate()
    for tensor, values in SCRIPTS[name]().plain().items():
        for silo in silos:
            np.testing.assert_allclose(silo.model[tensor], values, atol=1e-6, err_msg=tensor)


def test_a_loss_scale_is_restored_if_only_one_of_its_names_was_stored():
    script, state = MixedPrecision(), {}
    script.scaler = script.optimizer.scaler
    silo = Silo(script.app(), state=state)
    for _ in range(ROUNDS):
        silo.train()
        del state[next(name for name in state if name.endswith("optimizer.scaler"))]
    silo.assert_equals({name: torch.tensor(values) for name, values in MixedPrecision().plain().items()})


class AcrossEpochs(Torch):
    """accelerate does not see where an epoch ends, because the loader is not prepared."""

    def __init__(self):
        from accelerate import Accelerator

        super().__init__()
        self.accelerator = Accelerator(cpu=True, gradient_accumulation_steps=4)
        self.optimizer = self.accelerator.prepare(self.optimizer)

    def epoch(self, model, batches, number):
        for batch in batches:
            with self.accelerator.accumulate(model):
                self.accelerator.backward(model(**batch)["loss"])
                self.optimizer.step()
                self.optimizer.zero_grad()


@pytest.mark.parametrize("restarts", [False, True])
def test_each_silo_accumulates_across_the_ends_of_its_own_epochs(restarts, monkeypatch):
    monkeypatch.setattr("accelerate.state.GradientState._shared_state", {})  # of all accelerators in the process
    app = AcrossEpochs().app()
    silos = [Silo(deepcopy(app), rounds=ROUNDS, state={}) for _ in range(2)]
    for silo in silos * ROUNDS:
        silo.app = AcrossEpochs().app() if restarts else silo.app
        silo.train()
    for tensor, values in AcrossEpochs().plain().items():
        np.testing.assert_allclose([silo.model[tensor] for silo in silos], [values] * 2, atol=1e-6, err_msg=tensor)


@pytest.mark.parametrize(("wrap", "notices"), [(Lookahead, ["optimizer in process"]), (accelerated, [])])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_wrapper_that_train_makes_gets_a_notice_if_it_has_its_own_state(wrap, notices, restarts):
    class WrappedInTrain(Torch):
        def __init__(self):
            super().__init__(lambda *_, **__: None)

        def epoch(self, model, batches, number):
            self.optimizer = self.optimizer or wrap(torch.optim.Adam(model.parameters()))
            super().epoch(model, batches, number)

    silo = Silo(WrappedInTrain().app(), state={})
    silo.train()
    silo.app = WrappedInTrain().app() if restarts else silo.app
    silo.train()
    assert silo.notices == notices


@pytest.mark.parametrize(("wrap", "notices"), [(Lookahead, ["optimizer in process"]), (accelerated, [])])
def test_the_wrapper_also_gets_a_notice_if_its_optimizer_was_made_before(wrap, notices):
    class WrappedLater(Torch):
        def epoch(self, model, batches, number):
            self.optimizer = wrap(self.optimizer)
            super().epoch(model, batches, number)

    silo = Silo(WrappedLater().app(), state={})
    silo.train()
    assert silo.notices == notices


@pytest.mark.parametrize(("steps", "notices"), [(4, ["accelerator"]), (3, [])])
def test_an_accelerator_that_train_makes_gets_a_notice_if_batches_are_left_over(steps, notices, monkeypatch):
    from accelerate import Accelerator

    class AcceleratedLater(Torch):
        def epoch(self, model, batches, number):
            self.accelerator = Accelerator(cpu=True, gradient_accumulation_steps=steps)
            self.optimizer = self.accelerator.prepare(self.optimizer)
            AcrossEpochs.epoch(self, model, batches, number)

    monkeypatch.setattr("accelerate.state.GradientState._shared_state", {})
    silo = Silo(AcceleratedLater().app(), state={})
    silo.train()
    assert silo.notices == notices
