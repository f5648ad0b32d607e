"""Makes a module without the memory of its weights, for a process that needs only their names, shapes and types."""

from __future__ import annotations

import logging
import warnings
from collections.abc import Callable

import torch
from torch import nn
from torch.nn.modules.module import register_module_parameter_registration_hook

log = logging.getLogger("umbel.client")


def without_weights(make: Callable[[], nn.Module]) -> nn.Module:
    """Returns a module whose parameters are allocated but never written, so that they take no memory."""

    def emptied(part: nn.Module, name: str, given: nn.Parameter) -> nn.Parameter:
        if type(given) is nn.Parameter and not given.is_meta:
            # On "meta", initializing a new parameter writes nothing. A loader replaces it, and expects a device.
            _replace_values(given, "meta" if part._parameters.get(name) is None else "cpu")
        return given

    try:
        with register_module_parameter_registration_hook(emptied), warnings.catch_warnings():
            warnings.filterwarnings("ignore", ".*meta parameter")
            module = make()
        for tensor in (*module.parameters(), *other_tensors(module).values()):
            if tensor.is_meta:
                _replace_values(tensor, "cpu")
    except Exception as error:  # the factory reads its weights; any other fault comes again
        log.warning("this process makes the whole model, because the factory fails without weights: %s", error)
        return make()
    return module


def _replace_values(tensor: torch.Tensor, device: str) -> None:
    """The tensor stays the same object, so tied weights stay tied."""
    empty = torch.empty_like(tensor, device=device)
    other = nn.Parameter(empty, tensor.requires_grad) if isinstance(tensor, nn.Parameter) else empty
    vars(other).update(vars(tensor))
    torch.utils.swap_tensors(tensor, other)


def attributes(module: nn.Module) -> dict[str, object]:
    return {f"{path}.{name}".lstrip("."): v for path, part in module.named_modules() for name, v in vars(part).items()}


def other_tensors(module: nn.Module) -> dict[str, torch.Tensor]:
    """Returns the buffers, and the tensors that are plain attributes."""
    return dict(module.named_buffers()) | {name: v for name, v in attributes(module).items() if type(v) is torch.Tensor}
