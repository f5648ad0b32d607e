"""Carries the state of DiLoCo's inner optimizer, such as Adam's moments, over to the next round's optimizer.

A `Trainer`, and every script with several ranks, makes a new optimizer in each round. The state is kept as whole
tensors in the silo's own state. So it advances only with committed rounds, survives a restart, and does not depend on
the number of ranks.
"""

import contextlib
import sys
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from torch.optim.optimizer import Optimizer, register_optimizer_step_pre_hook

from umbel.frameworks.torch.tensors import as_tensor, unwrapped_state_dict
from umbel.manifest import strategies
from umbel.manifest.traits import Trait
from umbel.sdk.api import Unsupported
from umbel.sdk.arrays import as_array
from umbel.sdk.context import Context

# A key in the silo's state is a path, the optimizer's key and a kind: "inner/AdamW/head.weight" "/exp_avg" "/tensor".
PREFIX = "inner/"
TENSOR = "tensor"
NUMBER = "number"
REMEDY = "use a single optimizer per parameter, such as AdamW or SGD, or the strategy FedAvgM"


@contextlib.contextmanager
def carry_state(module: torch.nn.Module, state: dict[str, Any], ctx: Context, kept: bool) -> Iterator[None]:
    """Does nothing unless the strategy asks for it and the script has not ``kept`` an optimizer itself."""
    needed = strategies.has(ctx.strategy, Trait.INNER_OPTIMIZER) and not kept
    with _restore_and_save(module, state) if needed else contextlib.nullcontext():
        yield


@contextlib.contextmanager
def _restore_and_save(module: torch.nn.Module, state: dict[str, Any]) -> Iterator[None]:
    """Restores each optimizer from ``state`` before its first step, and saves it at the end. Raises Unsupported."""
    names = {tensor: name for name, tensor in unwrapped_state_dict(module).items()}
    optimizer_by_path = dict[str, Optimizer]()
    stepped: dict[Optimizer, None] = {}  # an ordered set, since all ranks have to gather shards in the same order

    def iter_parameters(optimizer: Optimizer) -> Iterator[tuple[str, dict[str, Any], torch.Tensor]]:
        """Yields (path, parameter group, parameter) for the optimizer's parameters that are in the module."""
        for group in optimizer.param_groups:
            for parameter in (parameter for parameter in group["params"] if parameter in names):
                yield f"{PREFIX}{type(optimizer).__name__}/{names[parameter]}", group, parameter

    def before_step(optimizer: Optimizer, *_: object) -> None:
        if optimizer in stepped:
            return
        stepped[optimizer] = None
        stored = _group_by_path(state)
        for path, group, parameter in iter_parameters(optimizer):
            if optimizer_by_path.setdefault(path, optimizer) is not optimizer:
                raise Unsupported(f"two optimizers of one class train {names[parameter]!r} in one call; {REMEDY}")
            for (key, kind), array in stored.get(path, {}).items():
                optimizer.state[parameter][key] = (
                    array.item() if kind == NUMBER else _to_state_tensor(key, array, group, parameter)
                )

    with register_optimizer_step_pre_hook(before_step):
        yield
    for optimizer in stepped:
        for path, _, parameter in iter_parameters(optimizer):
            for key, value in optimizer.state.get(parameter, {}).items():
                if isinstance(value, torch.Tensor):
                    state[f"{path}/{key}/{TENSOR}"] = as_array(value.full_tensor() if _is_sharded(value) else value)
                elif isinstance(value, int | float):
                    state[f"{path}/{key}/{NUMBER}"] = np.array(value)
                elif value is not None:
                    raise Unsupported(
                        f"the state of {type(optimizer).__name__} cannot be kept between rounds; {REMEDY}"
                    )


def _group_by_path(state: dict[str, Any]) -> dict[str, dict[tuple[str, str], Any]]:
    by_path: dict[str, dict[tuple[str, str], Any]] = {}
    for name in sorted(name for name in state if name.startswith(PREFIX)):
        path, key, kind = name.rsplit("/", 2)
        by_path.setdefault(path, {})[key, kind] = state[name]
    return by_path


def _to_state_tensor(key: str, array: Any, group: dict[str, Any], parameter: Any) -> torch.Tensor:
    """Returns a stored value on its parameter's device, and sharded like the parameter."""
    value = as_tensor(np.array(array))
    # torch's optimizers keep their count of steps on the CPU, except in these two modes.
    if key == "step" and not (group.get("fused") or group.get("capturable")):
        return value
    if not (_is_sharded(parameter) and value.shape == parameter.shape):
        return value.to(parameter.device)
    from torch.distributed.tensor import distribute_tensor

    sharded: torch.Tensor = distribute_tensor(value, parameter.device_mesh, parameter.placements)
    return sharded


def _is_sharded(tensor: torch.Tensor) -> bool:
    package = sys.modules.get("torch.distributed.tensor")  # which is slow to import
    return package is not None and isinstance(tensor, package.DTensor)
