"""Which optimizers, schedulers and accountants have to be in `keep`, and resuming once they are."""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch
from torch.optim import SGD, Adam, lr_scheduler

from umbel.script.loop_run import LoopRun
from umbel.script.messages import ScriptTask
from umbel.sdk.api import WrongResult

from .played_silo import Killed, PlayedSilo

pytestmark = [pytest.mark.frameworks, pytest.mark.essential]

Training = tuple[list[Any], Callable[[int], object]]  # `keep`, and the function that trains an epoch
MakeTraining = Callable[[torch.nn.Module], Training]


class LoopSilo(PlayedSilo):
    """Also hands a loop its checkpoint."""

    def answer(self, answer: Any, tensors: Any = (), save: Any = None) -> None:
        is_first = self.task.kind == "initial"
        super().answer(answer, tensors, save)
        if is_first:
            self.task = replace(self.task, saved=self.resumed)

    def train(self, folder: Path, make: MakeTraining) -> float:
        """Runs a script of four epochs until its end or its first restart, and returns its weight."""
        self.task, self.checkpoints = ScriptTask("initial"), folder
        model = torch.nn.Linear(1, 1, bias=False)
        torch.nn.init.zeros_(model.weight)
        keep, train_epoch = make(model)
        epochs: Any = LoopRun(self).rounds(range(4), model, 10, keep, 1)  # type: ignore[arg-type]
        with contextlib.closing(epochs):
            for epoch in epochs:
                model.weight.grad = -torch.ones(1, 1)
                train_epoch(epoch)
        return model.weight.item()


@contextlib.contextmanager
def not_kept(name: str) -> Iterator[None]:
    with pytest.raises(WrongResult, match=rf"\({name}\)") as raised:
        yield
    assert raised.value.code.name == "StateNotKept"


def scheduled(*kept: str, plateau: bool = False, momentum: float = 0.5) -> MakeTraining:
    def make(model: torch.nn.Module) -> Training:
        optimizer = SGD(model.parameters(), lr=1.0, momentum=momentum)
        scheduler = lr_scheduler.ReduceLROnPlateau(optimizer) if plateau else lr_scheduler.StepLR(optimizer, 2, 0.1)
        objects = {"optimizer": optimizer, "scheduler": scheduler}
        return [objects[name] for name in kept], lambda _: (optimizer.step(), scheduler.step(*[1.0] * plateau))

    return make


def decaying(model: torch.nn.Module) -> Training:
    optimizer = SGD(model.parameters(), lr=1.0)
    return [], lambda _: (optimizer.step(), optimizer.param_groups[0].update(lr=0.5))


def with_own_step(model: torch.nn.Module) -> Training:
    class Halving(lr_scheduler.StepLR):
        def step(self) -> None:
            self.last_epoch += 1
            self.optimizer.param_groups[0]["lr"] = 0.5**self.last_epoch

    optimizer = SGD(model.parameters(), lr=1.0)
    scheduler = Halving(optimizer, 1)
    return [optimizer], lambda _: (optimizer.step(), scheduler.step())


def accounted(model: torch.nn.Module) -> Training:
    from opacus.accountants import RDPAccountant

    accountant = RDPAccountant()
    return [], lambda _: accountant.step(noise_multiplier=1.0, sample_rate=0.1)


@pytest.mark.parametrize(
    ("make", "name"),
    [
        (scheduled(plateau=True), "SGD"),
        (scheduled("scheduler", momentum=0), "SGD"),
        (scheduled("optimizer"), "StepLR"),
        (scheduled("optimizer", plateau=True), "ReduceLROnPlateau"),
        (with_own_step, "Halving"),
        (decaying, "SGD"),
        (accounted, "RDPAccountant"),
    ],
)
def test_what_outlasts_a_round_must_be_kept(tmp_path: Path, make: MakeTraining, name: str) -> None:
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


@pytest.mark.parametrize("make", [plain, anew, cleared, told_the_epoch, wrapped])
def test_a_script_that_a_restart_cannot_change_is_not_refused(tmp_path: Path, make: MakeTraining) -> None:
    step = lr_scheduler.LRScheduler.step
    silo = LoopSilo()
    silo.train(tmp_path, make)
    assert len(silo.steps) == 4
    assert lr_scheduler.LRScheduler.step is step


def test_a_restart_after_each_round_does_not_hide_it(tmp_path: Path) -> None:
    silo = LoopSilo(kills=[1, 2, 3])
    with pytest.raises(Killed):
        silo.train(tmp_path, scheduled())
    with not_kept("SGD"):
        silo.train(tmp_path, scheduled())


def test_the_failed_job_resumes_exactly_with_a_corrected_keep(tmp_path: Path) -> None:
    silo = LoopSilo()
    with not_kept("SGD"):
        silo.train(tmp_path, scheduled())
    # The momentum is 1, 1.5, 1.75 and 1.875, and the rate 1, 1, 0.1 and 0.1.
    assert silo.train(tmp_path, scheduled("scheduler", "optimizer")) == pytest.approx(2.5 + 0.3625)
