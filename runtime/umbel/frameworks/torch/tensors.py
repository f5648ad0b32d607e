"""Names the tensors of a torch module, and converts them to and from the arrays of a job's model."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch.nn.parallel import DataParallel, DistributedDataParallel
from torch.optim.swa_utils import AveragedModel

from umbel.sdk.api import Unsupported
from umbel.sdk.arrays import as_array

SHARDED = (
    'is sharded by FSDP or as a DTensor outside of `parallel`; write federate(…, parallel="fsdp"), or give '
    "`parallel` the function that calls fully_shard"
)


def as_tensor(array: Any) -> torch.Tensor:
    if array.dtype.name == "bfloat16":
        return torch.from_numpy(array.view(np.uint16)).view(torch.bfloat16)
    return torch.from_numpy(array)


def as_sent(tensor: torch.Tensor) -> Any:
    """Converts a tensor of the module. Complex numbers are sent as pairs of real ones."""
    return as_array(torch.view_as_real(tensor.detach().resolve_conj()) if tensor.is_complex() else tensor)


def as_received(array: Any, own: torch.Tensor) -> torch.Tensor:
    """Converts an array of the job's model for the module's ``own`` tensor."""
    value = as_tensor(array)
    return torch.view_as_complex(value) if own.is_complex() and value.shape[-1:] == (2,) else value


def registered_tensors(module: torch.nn.Module) -> dict[str, torch.Tensor]:
    """Returns the parameters and registered buffers of `state_dict`. A layer may put other tensors there, such as the
    constants of its quantization, which every silo makes for itself."""
    found = {n: t for n, t in module.state_dict(keep_vars=True).items() if isinstance(t, torch.Tensor)}
    registered = {*module.parameters(), *module.buffers()}
    others = [name for name, tensor in found.items() if tensor not in registered and not tensor.requires_grad]
    addresses = {tensor.data_ptr() for tensor in registered if not tensor.is_sparse} if others else set()
    for name in others:
        if found[name].data_ptr() not in addresses:  # else it is a detached parameter or buffer
            del found[name]
    return found


def refuse_sharded(model: torch.nn.Module | Mapping[str, Any], fault: str = SHARDED) -> None:
    """Raises Unsupported if a module or a `state_dict` is spread over ranks. A tensor of it has no memory of its own to
    read, or only a part of the values."""
    fsdp = sys.modules.get("torch.distributed.fsdp")
    dtensor = sys.modules.get("torch.distributed.tensor")
    kinds = ((fsdp, "FSDPModule"), (fsdp, "FullyShardedDataParallel"), (dtensor, "DTensor"))
    sharded = tuple(getattr(package, name) for package, name in kinds if hasattr(package, name))
    if not sharded:
        return
    parts = model.items() if isinstance(model, Mapping) else (*model.named_modules(), *model.named_parameters())
    for name, part in parts:
        if isinstance(part, sharded):
            raise Unsupported(f"{repr(name) if name else 'the module'} {fault}")


def by_plain_name(module: torch.nn.Module) -> dict[str, torch.Tensor]:
    """Returns the tensors of `state_dict` by their names in the plain module, without the prefixes that are added by
    compiling it, by averaging its steps, or by training on several devices."""
    wrapping = DataParallel | DistributedDataParallel | AveragedModel
    wrappers = [path for path, part in module.named_modules() if isinstance(part, wrapping)]
    return {plain(name, wrappers): tensor for name, tensor in registered_tensors(module).items()}


def names_by_tensor(tensors: Mapping[str, torch.Tensor]) -> list[list[str]]:
    """Returns the names of each tensor. Tied weights have several."""
    names: dict[int, list[str]] = {}
    for name, tensor in tensors.items():
        names.setdefault(id(tensor), []).append(name)
    return list(names.values())


def plain(name: str, wrappers: list[str]) -> str:
    """Returns a tensor's name without the prefixes that DDP and torch.compile add."""
    for path in sorted(wrappers, key=len, reverse=True):
        inner = f"{path}.module." if path else "module."
        if name.startswith(inner):
            name = f"{path}.{name.removeprefix(inner)}" if path else name.removeprefix(inner)
    return ".".join(part for part in name.split(".") if part != "_orig_mod")
