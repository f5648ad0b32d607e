"""Finds torch's optimizers and learning-rate schedulers, and turns their state into bytes and back.

A script never hands these objects to Umbel. They are found among the live objects, by the parameters that they hold.
"""

import gc
import pickle
from collections.abc import Iterable, Mapping, Sequence
from types import SimpleNamespace
from typing import Any

import torch
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from umbel.common.contracts import failure_codes
from umbel.frameworks.inferred.pickling import from_bytes, to_bytes
from umbel.sdk.reported_metrics import Remark

Groups = list[dict[str, Any]]

IN_PROCESS = Remark(
    "optimizer in process",
    "`train` keeps an optimizer whose state Umbel cannot store, so a restart would change the result; create it and "
    "its scheduler at the top of the file or in the module's __init__, or create both in each call",
)
NOT_STORED = IN_PROCESS._replace(code=failure_codes.TRAINING_STATE_LOST)  # where that is certain
STEPPED_OUTSIDE = Remark(
    "scheduler outside train",
    "a scheduler is stepped outside `train`, where Umbel cannot store it. Such steps are lost in a simulation and on "
    "restart; step it in `train`",
    failure_codes.TRAINING_STATE_LOST,
)
UNSTORABLE = (pickle.PicklingError, AttributeError, TypeError, KeyError)  # KeyError: an unknown parameter was added


def find(module: torch.nn.Module) -> tuple[list[Optimizer], list[LRScheduler]]:
    """Returns the live optimizers that hold a parameter of the module, and all live schedulers."""
    kinds = {*_with_subclasses(Optimizer), *_with_subclasses(LRScheduler)}
    found = [live for live in gc.get_objects() if type(live) in kinds]
    own = set(module.parameters())
    optimizers = [live for live in found if isinstance(live, Optimizer) and not own.isdisjoint(held(live))]
    return optimizers, [live for live in found if isinstance(live, LRScheduler)]


def gradient_scalers() -> list[Any]:
    """Returns the live GradScalers of mixed precision."""
    kinds = set(_with_subclasses(torch.amp.GradScaler))
    return [live for live in gc.get_objects() if type(live) in kinds]


def held(optimizer: Optimizer) -> list[torch.Tensor]:
    return [parameter for group in getattr(optimizer, "param_groups", ()) for parameter in group["params"]]


def wrapped_by(optimizer: Optimizer) -> list[Optimizer]:
    """Returns the optimizers inside one that is a wrapper, as those of accelerate, Lookahead and SAM are."""
    return [inner for inner in _in_attributes(optimizer) if optimizer not in _in_attributes(inner)]


def without_wrapped(optimizer: Optimizer, module: torch.nn.Module) -> Any:
    """Returns an optimizer's ``param_groups`` and ``state``, each empty if it belongs to a wrapped optimizer.

    That one is stored itself, if it trains the module. Restoring the same groups through both would let one overwrite
    the other.
    """
    wrapped = [inner for inner in wrapped_by(optimizer) if not set(module.parameters()).isdisjoint(held(inner))]
    if not wrapped:
        return optimizer
    shared = {id(part) for inner in wrapped for part in (inner.state, *inner.param_groups)}
    groups = optimizer.param_groups
    state = optimizer.state
    return SimpleNamespace(
        param_groups=[] if shared.issuperset(map(id, groups)) else groups, state={} if id(state) in shared else state
    )


def known_parameters(optimizer: Optimizer, module: torch.nn.Module) -> list[torch.Tensor]:
    """Returns the parameters of both, in an order that is the same in every process."""
    return list(dict.fromkeys([*module.parameters(), *held(optimizer)]))


def sort_key(optimizer: Optimizer, module: torch.nn.Module) -> tuple[Any, ...]:
    """Puts several optimizers into the same order in every process."""
    places = {parameter: place for place, parameter in enumerate(known_parameters(optimizer, module))}
    settings = _numeric_settings(getattr(optimizer, "defaults", {}))
    return [places[parameter] for parameter in held(optimizer)], type(optimizer).__name__, settings


def in_order(schedulers: Iterable[LRScheduler]) -> list[LRScheduler]:
    """Puts schedulers into the same order in every process."""
    return sorted(schedulers, key=lambda scheduler: (type(scheduler).__name__, _numeric_settings(vars(scheduler))))


def position(scheduler: object) -> int:
    return getattr(scheduler, "last_epoch", 0)


def groups_of(optimizer: Optimizer) -> Groups:
    """Returns a copy of the groups' settings, such as the learning rate, without their parameters."""
    return [
        {name: _copy_if_tensor(setting) for name, setting in group.items() if name != "params"}
        for group in optimizer.param_groups
    ]


def set_groups(optimizer: Optimizer, groups: Groups) -> None:
    """Adds or removes groups as needed. The list and the groups stay the same objects, because wrappers and scripts
    refer to them."""
    if not groups:  # they were saved with a wrapped optimizer, which `load_state_dict` may have given new ones since
        return
    own = optimizer.param_groups
    own[:] = [*own, *({} for _ in groups)][: len(groups)]
    for group, saved in zip(own, groups, strict=True):
        group.update({name: _copy_if_tensor(setting) for name, setting in saved.items()})


def serialized(kept: Optimizer | LRScheduler, module: torch.nn.Module) -> bytes:
    """Returns the state of an optimizer or a scheduler. Raises one of UNSTORABLE."""
    if isinstance(kept, Optimizer):
        return serialized_with(kept, schedulers=[], parameters=known_parameters(kept, module))
    return to_bytes(kept.state_dict())


def load(kept: Optimizer | LRScheduler, data: Any, module: torch.nn.Module) -> None:
    """Sets the state to a result of `serialized`."""
    if isinstance(kept, Optimizer):
        load_with(kept, schedulers=[], parameters=known_parameters(kept, module), data=data)
    else:
        kept.load_state_dict(from_bytes(data))


def serialized_with(optimizer: Optimizer, schedulers: Sequence[LRScheduler], parameters: list[torch.Tensor]) -> bytes:
    """Returns the state of an optimizer and its schedulers. A parameter is stored as its place in ``parameters``."""
    places = {parameter: place for place, parameter in enumerate(parameters)}
    groups = [group | {"params": [places[p] for p in group["params"]]} for group in optimizer.param_groups]
    names = {key: name for name, key in _integer_keys(parameters).items()}
    state = {
        places[key] if isinstance(key, torch.Tensor) else names.get(key, key): value
        for key, value in optimizer.state.items()
    }
    return to_bytes(
        (groups, _move_to_device(state, torch.device("cpu")), [scheduler.state_dict() for scheduler in schedulers])
    )


def load_with(
    optimizer: Optimizer, schedulers: Sequence[LRScheduler], parameters: list[torch.Tensor], data: Any
) -> None:
    """Sets the state to a result of `serialized_with`."""
    groups, state, schedules = from_bytes(data)
    set_groups(optimizer, [group | {"params": [parameters[place] for place in group["params"]]} for group in groups])
    optimizer.state.clear()
    keys = _integer_keys(parameters)
    optimizer.state.update(
        {parameters[key] if isinstance(key, int) else keys.get(key, key): value for key, value in state.items()}
    )
    for scheduler, saved in zip(schedulers, schedules, strict=False):
        scheduler.load_state_dict(saved)


def follow_parameters(optimizer: Optimizer) -> None:
    """Moves restored state to its parameter's device. `train` may move the module after the state was restored."""
    states = optimizer.state
    keys = {id(key) if isinstance(key, torch.Tensor) else key: key for key in states}
    for group in optimizer.param_groups:
        counts_on_host = not (group.get("fused") or group.get("capturable"))
        for parameter in (parameter for parameter in group["params"] if id(parameter) in keys):
            key = keys[id(parameter)]
            state = states[key]
            if not isinstance(state, dict):  # a hand-written wrapper may keep a bare tensor
                states[key] = _move_to_device(state, parameter.device)
                continue
            for name in state.keys() - ({"step"} if counts_on_host else set()):
                state[name] = _move_to_device(state[name], parameter.device)


def _integer_keys(parameters: list[torch.Tensor]) -> dict[str, int]:
    """Returns the keys of ``state[id(parameter)]`` and ``state[index]``, by the names that are stored for them.

    A stored integer stands for the parameter itself.
    """
    ids = {f"id of parameter {place}": id(parameter) for place, parameter in enumerate(parameters)}
    return ids | {f"integer key {index}": index for index in range(len(parameters))}


def _in_attributes(optimizer: Optimizer) -> list[Optimizer]:
    lists = (value if isinstance(value, list | tuple) else [value] for value in vars(optimizer).values())
    return [item for items in lists for item in items if isinstance(item, Optimizer)]


def _copy_if_tensor(setting: Any) -> Any:
    """Clones a tensor setting, because a scheduler changes a tensor learning rate in place."""
    return setting.detach().clone() if isinstance(setting, torch.Tensor) else setting


def _with_subclasses(kind: type) -> list[type]:
    subclasses: list[type] = kind.__subclasses__()
    return [kind, *(below for subclass in subclasses for below in _with_subclasses(subclass))]


def _numeric_settings(settings: Mapping[str, Any]) -> list[tuple[str, float]]:
    return sorted((name, value) for name, value in settings.items() if isinstance(value, int | float))


def _move_to_device(value: Any, device: torch.device) -> Any:
    if isinstance(value, dict):
        return {name: _move_to_device(item, device) for name, item in value.items()}
    if isinstance(value, list):
        return [_move_to_device(item, device) for item in value]
    return value.to(device) if isinstance(value, torch.Tensor) else value
