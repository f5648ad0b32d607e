"""Carries what a script does past Lightning's trainer: added parameters, schedulers of its own, and accumulation."""

import contextlib
import math
from functools import partial
from typing import Any

import torch
from torch.optim.lr_scheduler import LRScheduler, ReduceLROnPlateau
from torch.utils._pytree import tree_leaves

from umbel.frameworks.common import trainers
from umbel.frameworks.inferred.attributes import NUMBERS, changes
from umbel.frameworks.inferred.lightning.epochs import Epochs, is_replayed
from umbel.frameworks.inferred.torch import optimizer_state as saving
from umbel.frameworks.inferred.torch.kept_optimizers import stored_schedulers
from umbel.frameworks.inferred.trainer_state import TrainerPart
from umbel.sdk.context import Context
from umbel.sdk.reported_metrics import Remark

OWN_SCHEDULE = Remark(
    "own schedule",
    "a scheduler that the module steps itself restarts in each round; use one of torch.optim.lr_scheduler with the "
    "length of the whole job, or compute the learning rate from self.current_epoch, which continues across rounds",
)
OWN_GROUP = Remark(
    "own group",
    "a hook has changed the optimizer's parameters in a way that does not carry over to the next round's optimizer; "
    "pass self.parameters() to the optimizer in `configure_optimizers`, or unfreeze with a BaseFinetuning callback",
)
OTHER_OPTIMIZER = Remark(
    "other optimizer",
    "a hook has switched to another kind of optimizer, but each round starts with the optimizer from "
    "`configure_optimizers`; switch in `on_train_epoch_start`, and compare self.current_epoch with >=, not with ==",
)
OWN_ACCUMULATION = Remark(
    "own accumulation",
    "a hook has changed trainer.accumulate_grad_batches within an epoch or under max_steps, which does not carry "
    "over to the next round's trainer; write callbacks=[GradientAccumulationScheduler({epoch: batches})]",
)


class AddedParameters(TrainerPart):
    """The groups of an optimizer to which a hook has added parameters. A parameter is stored as its place."""

    def __init__(self, module: Any, number: int, undo: contextlib.ExitStack, state: dict[str, Any], ctx: Context):
        super().__init__(f"added-parameters/{number}", state, ctx)
        self._module = module
        self._optimizer = module.trainer.optimizers[number]
        self._undo = undo
        self._configured: list[list[int | None]] = []
        self._scheduled = 0

    def restore(self) -> None:
        self._configured = self._parameter_indices()
        self._scheduled = self._scheduled_groups()
        if self._stored.get("configured") != self._configured:  # the script has chosen others for this round
            return
        parameters = list(self._module.parameters())
        groups = self._optimizer.param_groups
        added = self._stored["settings"][len(groups) :]
        groups += added
        for group, places in zip(groups, self._stored["places"], strict=False):
            group["params"] = [parameters[place] for place in places]
        self._optimizer.add_param_group = partial(self._add_again, added)
        self._undo.callback(vars(self._optimizer).pop, "add_param_group", None)

    def _add_again(self, restored: list[dict[str, Any]], param_group: dict[str, Any]) -> None:
        """Adds a parameter group in place of its restored copy, since a script may add its group in every round."""
        given = param_group["params"]
        groups = self._optimizer.param_groups
        param_group["params"] = [given] if isinstance(given, torch.Tensor) else list(given)
        again = set(tree_leaves(param_group["params"]))
        replaced = {id(group) for group in restored if not again.isdisjoint(group["params"])}
        groups[:] = [group for group in groups if id(group) not in replaced]
        type(self._optimizer).add_param_group(self._optimizer, param_group)

    def _entry(self) -> dict[Any, Any]:
        places = self._parameter_indices()
        if places == self._configured:
            return {}
        only_new_groups = places[: len(self._configured)] == self._configured
        if not only_new_groups or any(None in group for group in places) or self._scheduled != self._scheduled_groups():
            self._tell(OWN_GROUP)
            return {}
        return {"configured": self._configured, "places": places, "settings": saving.groups_of(self._optimizer)}

    def _parameter_indices(self) -> list[list[int | None]]:
        places = {parameter: place for place, parameter in enumerate(self._module.parameters())}
        return [[places.get(parameter) for parameter in group["params"]] for group in self._optimizer.param_groups]

    def _scheduled_groups(self) -> int:
        """Counts the parameter groups that the trainer's schedulers cover.

        A hook may extend a scheduler for its group. The next round's scheduler would then fail on that group.
        """
        configs = self._module.trainer.lr_scheduler_configs
        return sum(len(getattr(config.scheduler, "base_lrs", ())) for config in configs)


class OwnSchedulers(TrainerPart):
    """The schedulers of an optimizer that the module steps itself, and the rates that they have set."""

    def __init__(self, module: Any, number: int, state: dict[str, Any], ctx: Context) -> None:
        super().__init__(f"own-schedulers/{number}", state, ctx)
        self._module = module
        self._optimizer = module.trainer.optimizers[number]
        self._schedulers: list[Any] = []
        self._first = ""

    def restore(self) -> None:
        schedulers = self._find_schedulers()
        others = [one for one in schedulers if isinstance(one, ReduceLROnPlateau) or not isinstance(one, LRScheduler)]
        if others:
            for other in others:
                self._tell(trainers.begins_again(other) if isinstance(other, ReduceLROnPlateau) else OWN_SCHEDULE)
            return
        self._schedulers = saving.in_order(schedulers)
        self._first = repr(self._states())
        if self._stored.get("first") == self._first:
            for scheduler, saved in zip(self._schedulers, self._stored["states"], strict=True):
                scheduler.load_state_dict(scheduler.state_dict() | saved)
            for group, settings in zip(self._optimizer.param_groups, self._stored["settings"], strict=False):
                group.update(settings)
        elif self._stored and self._stored["states"] != self._states():  # the script has made others for this round
            self._tell(OWN_SCHEDULE)

    def _entry(self) -> dict[Any, Any]:
        if not self._schedulers:
            return {}
        ended = any(saving.position(one) >= getattr(one, "total_steps", math.inf) for one in self._schedulers)
        if ended and self._ctx.round < self._ctx.rounds:  # OneCycleLR would fail at its next step
            self._tell(OWN_SCHEDULE)
        entry = {"first": self._first, "states": self._states(), "settings": saving.groups_of(self._optimizer)}
        return {} if ended else entry

    def _states(self) -> list[dict[str, Any]]:
        """Returns the plain values in each scheduler's state.

        Other objects are left out, because one may refer to the whole module.
        """
        return [
            {name: value for name, value in scheduler.state_dict().items() if all(map(_is_plain, tree_leaves(value)))}
            for scheduler in self._schedulers
        ]

    def _find_schedulers(self) -> list[Any]:
        """Returns the optimizer's schedulers that are not replayed or stored elsewhere.

        A scheduler marks its optimizer's groups. Only then is it worth a search through all live objects.
        """
        trainer = self._module.trainer
        optimizer = self._optimizer
        configs = trainer.lr_scheduler_configs
        held = [value for owner in (self._module, *trainer.callbacks) for value in vars(owner).values()]
        found = self._of_optimizer([c.scheduler for c in configs] + [s for s in held if isinstance(s, LRScheduler)])
        if not found and "initial_lr" in optimizer.param_groups[0]:
            found = self._of_optimizer(saving.find(self._module)[1])
            if not found:
                self._tell(OWN_SCHEDULE)
        elsewhere = {id(config.scheduler) for config in configs if is_replayed(config, self._module)}
        elsewhere |= stored_schedulers(optimizer)
        parts = [part for one in found for part in getattr(one, "_schedulers", ())]
        elsewhere |= {id(part) for one in found if id(one) in elsewhere for part in getattr(one, "_schedulers", ())}
        return [one for one in self._of_optimizer(found + parts) if id(one) not in elsewhere]

    def _of_optimizer(self, schedulers: list[Any]) -> list[Any]:
        wrappers = self._module.trainer.strategy._lightning_optimizers
        owners = [self._optimizer, *(wrapper for wrapper in wrappers if wrapper.optimizer is self._optimizer)]
        return list({id(one): one for one in schedulers if getattr(one, "optimizer", None) in owners}.values())


class Accumulation(TrainerPart):
    """The values that hooks give ``accumulate_grad_batches``. The steps of the earlier epochs follow from them.

    ``by_epoch`` has each value with the epoch from which it applies. Create this before a hook has run.
    """

    def __init__(self, trainer: Any, state: dict[str, Any], ctx: Context) -> None:
        super().__init__("accumulation", state, ctx)
        self._trainer = trainer
        self._configured = trainer.accumulate_grad_batches
        self._by_epochs = trainer.max_steps < 0
        self.by_epoch: dict[int, int] = self._stored.get(self._configured, {})

    def restore(self) -> None:
        if self.by_epoch:
            self._trainer.accumulate_grad_batches = self._last()

    def note(self, epoch: int, at_start: bool) -> bool:
        """Records the trainer's ``accumulate_grad_batches``, and returns whether it has changed.

        Args:
            at_start: Whether the value applies to the whole epoch.
        """
        if self._trainer.accumulate_grad_batches == self._last():
            return False
        self.by_epoch[epoch] = self._trainer.accumulate_grad_batches
        self._by_epochs &= at_start
        return True

    def _last(self) -> int:
        return int(self.by_epoch[max(self.by_epoch)] if self.by_epoch else self._configured)

    def _entry(self) -> dict[Any, Any]:
        self.note(self._trainer.current_epoch + 1, at_start=True)
        if self.by_epoch and not self._by_epochs:
            self._tell(OWN_ACCUMULATION)
        return {self._configured: self.by_epoch} if self.by_epoch and self._by_epochs else {}


class ReloadedLoader(TrainerPart):
    """The training loader under ``reload_dataloaders_every_n_epochs``. It may read other parts, so restore it last."""

    def __init__(self, course: Epochs, state: dict[str, Any], ctx: Context) -> None:
        super().__init__("loader", state, ctx)
        self._course = course

    def restore(self) -> None:
        self._course.repeat_last_reload()

    def _entry(self) -> dict[Any, Any]:
        return {}


class UnsavedChanges(TrainerPart):
    """The changes that only get a notice: another optimizer or layer, clipping, hparams and the data module."""

    def __init__(self, module: Any, state: dict[str, Any], ctx: Context) -> None:
        super().__init__("unsaved", state, ctx)
        self._module = module

    def restore(self) -> None:
        self._first_kinds = self._optimizer_types()
        self._first_numbers = self._numbers()
        self._first_layers = dict(self._module.named_modules())

    def _entry(self) -> dict[Any, Any]:
        if self._optimizer_types() != self._first_kinds:
            self._tell(OTHER_OPTIMIZER)
        layers = self._module.named_modules()
        names = [name for name, layer in layers if self._first_layers.get(name, layer) is not layer]
        if names:
            text = (
                f"a hook has replaced the layer '{names[0]}', but each round starts with the original layer; if the "
                "training depends on it, replace it in `on_train_epoch_start`, and compare self.current_epoch with >="
            )
            self._tell(Remark("other layer", text))
        name = next(iter(changes(self._first_numbers, self._numbers())), None)
        if name:
            text = f"Umbel does not save {name}; if the training depends on it, compute it from trainer.current_epoch"
            self._tell(Remark(f"attribute {name}", text))
        return {}

    def _optimizer_types(self) -> list[type]:
        return [type(optimizer) for optimizer in self._module.trainer.optimizers]

    def _numbers(self) -> dict[str, Any]:
        data = self._module.trainer.datamodule
        tables = {"hparams": vars(self._module).get("_hparams"), "datamodule": getattr(data, "__dict__", None)}
        tables["trainer"] = {"gradient_clip_val": self._module.trainer.gradient_clip_val}
        return {
            f"{owner}.{name}": value
            for owner, table in tables.items()
            if isinstance(table, dict)
            for name, value in table.items()
            if issubclass(type(value), NUMBERS)
        }


def _is_plain(value: Any) -> bool:
    return value is None or isinstance(value, (*NUMBERS, str))
