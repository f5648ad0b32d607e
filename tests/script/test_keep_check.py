"""Which optimizers, schedulers and accountants a restart would reset, and resuming once they are kept."""

import contextlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import torch
from torch.optim import SGD, Adam, lr_scheduler

from umbel.sdk.api import WrongResult

from .loop_silo import LoopSilo, MakeTraining, Training
from .played_silo import Killed

pytestmark = [pytest.mark.frameworks, pytest.mark.essential]


@contextlib.contextmanager
def not_kept(name: str) -> Iterator[None]:
    with pytest.raises(WrongResult, match=rf"\({name}\)") as raised:
        yield
    assert raised.value.code.name == "StateNotKept"


def made_in_epoch_0(*, momentum: float = 0.5, keeps_optimizer: bool = False) -> MakeTraining:
    """With ``keeps_optimizer``, only the scheduler is made in the loop."""

    def make(model: torch.nn.Module) -> Training:
        objects = [SGD(model.parameters(), lr=1.0, momentum=momentum)] if keeps_optimizer else []

        def train_epoch(_: int) -> None:
            if not objects:
                objects.append(SGD(model.parameters(), lr=1.0, momentum=momentum))
            if len(objects) == 1:
                objects.append(lr_scheduler.StepLR(objects[0], 2, 0.1))
            for own in objects:
                own.step()

        return [], train_epoch

    return make


def scheduled(model: torch.nn.Module) -> Training:
    optimizer = SGD(model.parameters(), lr=1.0, momentum=0.5)
    scheduler = lr_scheduler.StepLR(optimizer, 2, 0.1)
    return [], lambda _: (optimizer.step(), scheduler.step())


def gaining_a_group(model: torch.nn.Module, kind: Any = Adam) -> Training:
    optimizer = kind(model.parameters())

    def train_epoch(epoch: int) -> None:
        if epoch == 1:
            optimizer.add_param_group({"params": []})
        optimizer.step()

    return [], train_epoch


def with_a_lambda(model: torch.nn.Module) -> Training:
    class Halving(lr_scheduler.StepLR):
        def step(self) -> None:
            self.last_epoch += 1
            self.rate = lambda: 0.5**self.last_epoch

    optimizer = SGD(model.parameters(), lr=1.0)
    scheduler = Halving(optimizer, 1)
    return [], lambda _: (optimizer.step(), scheduler.step())


def accounted(model: torch.nn.Module) -> Training:
    from opacus.accountants import RDPAccountant

    accountant = RDPAccountant()
    return [], lambda _: accountant.step(noise_multiplier=1.0, sample_rate=0.1)


@pytest.mark.parametrize(
    ("make", "name"),
    [
        (made_in_epoch_0(), "SGD"),
        (made_in_epoch_0(momentum=0), "SGD"),
        (made_in_epoch_0(keeps_optimizer=True), "StepLR"),
        (gaining_a_group, "Adam has gained a group of parameters"),
        (partial(gaining_a_group, kind=SGD), "SGD has gained a group of parameters"),
        (with_a_lambda, "Halving"),
        (accounted, "RDPAccountant"),
    ],
)
def test_what_a_restart_would_reset_is_refused(tmp_path: Path, make: MakeTraining, name: str) -> None:
    silo = LoopSilo()
    with not_kept(name):
        silo.train(tmp_path, make)
    assert len(silo.steps) == 1


def plain(model: torch.nn.Module) -> Training:
    optimizer = SGD(model.parameters(), lr=1.0, weight_decay=0.1)
    return [], lambda _: optimizer.step()


def anew(model: torch.nn.Module) -> Training:
    def train_epoch(_: int) -> None:
        optimizer = Adam(model.parameters())
        scheduler = lr_scheduler.StepLR(optimizer, 1)
        for _ in range(2):
            optimizer.step()
            scheduler.step()

    return [], train_epoch


def cleared(model: torch.nn.Module) -> Training:
    optimizer = Adam(model.parameters())
    return [], lambda _: (optimizer.state.clear(), optimizer.step())


def with_a_group_from_the_start(model: torch.nn.Module) -> Training:
    optimizer = SGD(model.parameters(), lr=1.0)
    return [], lambda _: (
        len(optimizer.param_groups) > 1 or optimizer.add_param_group({"params": []}),
        optimizer.step(),
    )


def with_an_optimizer_for_later(model: torch.nn.Module) -> Training:
    calibrating = Adam([*model.parameters(), torch.nn.Parameter(torch.ones(1))])
    return [], lambda _: calibrating


def told_the_epoch(model: torch.nn.Module) -> Training:
    optimizer = Adam(model.parameters())
    scheduler = lr_scheduler.CosineAnnealingWarmRestarts(optimizer, 2)
    return [optimizer], lambda epoch: (scheduler.step(epoch), optimizer.step())


def wrapped(model: torch.nn.Module) -> Training:
    optimizer = Adam(model.parameters())
    parts = [lr_scheduler.LinearLR(optimizer), lr_scheduler.StepLR(optimizer, 1)]
    scheduler = lr_scheduler.SequentialLR(optimizer, parts, [2])

    class Wrapper:
        load_state_dict = optimizer.load_state_dict

        def state_dict(self) -> Any:
            return optimizer.state_dict()

    return [Wrapper(), scheduler], lambda _: (optimizer.step(), scheduler.step())


@pytest.mark.parametrize(
    "make", [plain, anew, cleared, told_the_epoch, wrapped, with_a_group_from_the_start, with_an_optimizer_for_later]
)
def test_a_script_that_a_restart_cannot_change_is_not_refused(tmp_path: Path, make: MakeTraining) -> None:
    step = lr_scheduler.LRScheduler.step
    silo = LoopSilo()
    silo.train(tmp_path, make)
    assert len(silo.steps) == 4
    assert lr_scheduler.LRScheduler.step is step


def test_a_restart_after_each_round_does_not_hide_it(tmp_path: Path) -> None:
    silo = LoopSilo(kills=[1, 2, 3])
    with pytest.raises(Killed):
        silo.train(tmp_path, made_in_epoch_0())
    with not_kept("SGD"):
        silo.train(tmp_path, made_in_epoch_0())


def test_the_failed_job_resumes_exactly_once_they_are_made_before_the_loop(tmp_path: Path) -> None:
    silo = LoopSilo()
    with not_kept("SGD"):
        silo.train(tmp_path, made_in_epoch_0())
    # The momentum is 1, 1.5, 1.75 and 1.875, and the rate 1, 1, 0.1 and 0.1.
    assert silo.train(tmp_path, scheduled) == pytest.approx(2.5 + 0.3625)


def test_ranks_with_different_optimizers_are_refused(tmp_path: Path) -> None:
    silo = LoopSilo()
    silo.gather = lambda value: [value, [] if isinstance(value, list) else value]  # type: ignore[method-assign]
    with not_kept("SGD"):
        silo.train(tmp_path, scheduled)
