"""Optimizers, schedulers and gradient scalers survive a restart without `keep`.

The expected weights are those of the same training in plain torch, without Umbel and without a restart.
"""

import pickle
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest
import torch
from torch.optim import SGD, Adam, AdamW, lr_scheduler

from umbel.script.loop_run import LoopRun
from umbel.sdk.api import WrongResult

from .loop_silo import LoopSilo
from .played_silo import Killed

pytestmark = [pytest.mark.frameworks, pytest.mark.essential]

EPOCHS = 5
ROWS = torch.linspace(-1, 1, 12).view(6, 2)
Recipe = Callable[[torch.nn.Module], tuple[list[Any], Callable[[int], object]]]  # its objects, and one epoch


def descend(model: torch.nn.Module, *optimizers: Any) -> None:
    model.zero_grad()
    (model(ROWS) - 1).square().mean().backward()
    for optimizer in optimizers:
        optimizer.step()


def cosine(model: Any) -> Any:
    optimizer = AdamW(model.parameters(), lr=0.1)
    scheduler = lr_scheduler.CosineAnnealingLR(optimizer, EPOCHS)
    return [optimizer, scheduler], lambda _: (descend(model, optimizer), scheduler.step())


def sequential(model: Any) -> Any:
    optimizer = SGD(model.parameters(), lr=0.1, momentum=0.9)
    parts = [lr_scheduler.LinearLR(optimizer, 0.1, total_iters=2), lr_scheduler.ExponentialLR(optimizer, 0.5)]
    scheduler = lr_scheduler.SequentialLR(optimizer, parts, [2])
    return [optimizer, scheduler], lambda _: (descend(model, optimizer), scheduler.step())


def plateau(model: Any) -> Any:
    optimizer = SGD(model.parameters(), lr=0.1)
    scheduler = lr_scheduler.ReduceLROnPlateau(optimizer, patience=1)
    return [optimizer, scheduler], lambda _: (descend(model, optimizer), scheduler.step(1.0))


def inner_scheduler(model: Any) -> Any:
    class Delayed(lr_scheduler.LRScheduler):
        def __init__(self, optimizer: Any, inner: Any) -> None:
            self.inner = inner
            super().__init__(optimizer)

        def step(self) -> None:
            self.last_epoch += 1
            if self.last_epoch > 1:
                self.inner.step()

    optimizer = SGD(model.parameters(), lr=0.1)
    scheduler = Delayed(optimizer, lr_scheduler.CosineAnnealingLR(optimizer, EPOCHS))
    return [], lambda _: (descend(model, optimizer), scheduler.step())


def rate_by_hand(model: Any) -> Any:
    """The rate is back at its first value after every second epoch, where the optimizer is therefore not saved."""
    optimizer = SGD(model.parameters(), lr=0.1)
    (group,) = optimizer.param_groups
    return [optimizer], lambda _: (descend(model, optimizer), group.update(lr=0.4 if group["lr"] == 0.1 else 0.1))


def two_networks(model: Any) -> Any:
    first, second = Adam(model[0].parameters(), lr=0.1), Adam(model[1].parameters(), lr=0.3)
    return [second, first], lambda epoch: descend(model, first, *[second] * (epoch % 2))


def same_tensors(model: Any) -> Any:
    first, second = Adam(model.parameters(), lr=0.1), Adam(model.parameters(), lr=0.01, betas=(0.5, 0.9))
    return [], lambda _: (descend(model, first), descend(model, second))


def shared_groups(model: Any) -> Any:
    """As in sharpness-aware minimization, a scheduler sets the rate of a wrapper, whose inner optimizer steps."""
    outer = torch.optim.Optimizer(model.parameters(), {"lr": 0.1})
    inner = SGD(outer.param_groups, momentum=0.9)
    outer.param_groups = inner.param_groups
    outer.step = lambda: inner.step()
    scheduler = lr_scheduler.ExponentialLR(inner, 0.5)
    return [], lambda _: (descend(model, outer), scheduler.step(), outer.param_groups[0].update(momentum=0.5))


def scaled(model: Any) -> Any:
    """The first scales overflow, so a scaler that began anew would skip steps."""
    optimizer = Adam(model.parameters(), lr=0.1)
    scaler = torch.amp.GradScaler("cpu", init_scale=2.0**18)

    def train_epoch(_: int) -> None:
        for _ in range(2):
            optimizer.zero_grad()
            with torch.autocast("cpu", torch.float16):
                loss = (model(ROWS) - 1).square().mean()
            scaler.scale(loss).backward()
            scaler.step(optimizer)
            scaler.update()

    return [], train_epoch


def discarded(model: Any) -> Any:
    trial = Adam(model.parameters())
    trial.itself = trial
    optimizer = Adam(model.parameters(), lr=0.1)
    return [], lambda _: descend(model, optimizer)


def train(recipe: Recipe, loop: Callable[[Any, list[Any]], Iterable[int]], exchange: Callable[[], object]) -> list[Any]:
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.Linear(2, 1))
    objects, train_epoch = recipe(model)
    for epoch in loop(model, objects):
        train_epoch(epoch)
        exchange()
    return [weight.tolist() for weight in model.parameters()]


def train_alone(recipe: Recipe) -> list[Any]:
    return train(recipe, lambda *_: range(EPOCHS), lambda: None)


def as_script(recipe: Recipe, *, keeps: bool = False) -> Callable[[LoopRun], list[Any]]:
    return lambda run: train(
        recipe,
        lambda model, objects: run.rounds(range(EPOCHS), model, 10, objects if keeps else [], 1),
        lambda: run.exchange({}),
    )


def kill_once(silo: LoopSilo, folder: Path, script: Callable[[LoopRun], object]) -> None:
    with pytest.raises(Killed), silo.start(folder) as run:
        script(run)


RECIPES = [cosine, sequential, plateau, inner_scheduler, rate_by_hand, two_networks, same_tensors, shared_groups]


@pytest.mark.parametrize("recipe", [*RECIPES, scaled, discarded])
@pytest.mark.parametrize("moment", ["kills", "kills_within"])
def test_restarts_change_no_bit(tmp_path: Path, recipe: Recipe, moment: str) -> None:
    silo = LoopSilo(**{moment: [1, 2, 3, 4]})
    assert silo.play_until_end(tmp_path, as_script(recipe)) == train_alone(recipe)
    assert "resumed" in silo.remarks


@pytest.mark.parametrize("recipe", [cosine, sequential, rate_by_hand, two_networks])
@pytest.mark.parametrize("kept_first", [False, True])
def test_keep_may_be_added_or_removed_before_a_resume(tmp_path: Path, recipe: Recipe, kept_first: bool) -> None:
    silo = LoopSilo(kills=[3])
    kill_once(silo, tmp_path, as_script(recipe, keeps=kept_first))
    assert silo.play_until_end(tmp_path, as_script(recipe, keeps=not kept_first)) == train_alone(recipe)


def remove_what_0_11_lacks(silo: LoopSilo) -> None:
    assert silo.resumed is not None
    path = silo.resumed.folder / "kept"
    saved = pickle.loads(path.read_bytes())  # noqa: S301
    del saved["roles"], saved["found"]
    path.write_bytes(pickle.dumps(saved))


def test_a_checkpoint_without_roles_is_matched_by_class(tmp_path: Path) -> None:
    silo = LoopSilo(kills=[2])
    kill_once(silo, tmp_path, as_script(cosine, keeps=True))
    remove_what_0_11_lacks(silo)
    assert silo.play_until_end(tmp_path, as_script(cosine)) == train_alone(cosine)


def test_two_optimizers_without_roles_have_to_stay_in_keep(tmp_path: Path) -> None:
    silo = LoopSilo(kills=[2])
    kill_once(silo, tmp_path, as_script(two_networks, keeps=True))
    remove_what_0_11_lacks(silo)
    with pytest.raises(WrongResult) as raised:
        silo.play_until_end(tmp_path, as_script(two_networks))
    assert raised.value.code.name == "SavedStateUnmatched"
    assert silo.play_until_end(tmp_path, as_script(two_networks, keeps=True)) == train_alone(two_networks)


@pytest.mark.parametrize("other", [sequential, same_tensors, two_networks])
def test_a_saved_state_is_never_given_to_another_optimizer(tmp_path: Path, other: Recipe) -> None:
    silo = LoopSilo(kills=[2])
    kill_once(silo, tmp_path, as_script(discarded))
    with pytest.raises(WrongResult) as raised:
        silo.play_until_end(tmp_path, as_script(other))
    assert raised.value.code.name == "SavedStateUnmatched"


def test_an_unchanged_optimizer_takes_the_new_rate_of_a_resumed_script(tmp_path: Path) -> None:
    def with_rate(rate: float) -> Any:
        def make(model: Any) -> Any:
            optimizer = SGD(model.parameters(), lr=rate)
            return [], lambda _: optimizer.step()

        return make

    silo = LoopSilo(kills=[2])
    with pytest.raises(Killed):
        silo.train(tmp_path, with_rate(1.0))
    assert silo.train(tmp_path, with_rate(10.0)) == 2 + 20


@pytest.mark.parametrize("keeps", [False, True])
def test_the_tensors_of_a_captured_graph_are_filled_in_place(tmp_path: Path, keeps: bool) -> None:
    def captured(model: Any) -> Any:
        """A graph has the addresses of the rate and of the momentum, which a step before the loop has made."""
        rate = torch.tensor(0.1)
        optimizer = SGD(model.parameters(), lr=rate, momentum=0.9)
        descend(model, optimizer)
        momentum = {weight: optimizer.state[weight]["momentum_buffer"] for weight in model.parameters()}

        def replay(_: int) -> None:
            descend(model)
            for weight, buffer in momentum.items():
                weight.data -= rate * buffer.mul_(0.9).add_(weight.grad)
            rate.mul_(0.5)

        return [optimizer], lambda epoch: (optimizer, replay(epoch))

    silo = LoopSilo(kills=[1, 3])
    assert silo.play_until_end(tmp_path, as_script(captured, keeps=keeps)) == train_alone(captured)


@pytest.mark.parametrize("is_shared", [False, True], ids=["its own optimizer", "the model's optimizer"])
def test_a_network_outside_the_model_is_refused_before_any_update(tmp_path: Path, is_shared: bool) -> None:
    def make(model: Any) -> Any:
        critic = torch.nn.Parameter(torch.zeros(1))
        critic.grad = torch.ones(1)
        optimizer = Adam([critic, *(model.parameters() if is_shared else ())])
        return [], lambda _: optimizer.step()

    silo = LoopSilo()
    with pytest.raises(WrongResult) as raised:
        silo.train(tmp_path, make)
    assert (raised.value.code.name, silo.steps) == ("ParameterOutsideModel", [])


def test_the_constructors_are_as_before_after_the_watch(tmp_path: Path) -> None:
    before = (torch.optim.Optimizer.__init__, lr_scheduler.LRScheduler.__init__, torch.amp.GradScaler.__init__)
    LoopSilo().play_until_end(tmp_path, as_script(cosine))
    assert (torch.optim.Optimizer.__init__, lr_scheduler.LRScheduler.__init__, torch.amp.GradScaler.__init__) == before
