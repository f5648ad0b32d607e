"""Makes a module without the memory of its weights, for a process that needs only their names, shapes and types."""

import logging
import warnings
from collections.abc import Callable

import torch
from torch import nn
from torch.nn.modules.module import register_module_parameter_registration_hook

log = logging.getLogger("umbel.client")


def build_without_weights(factory: Callable[[], nn.Module]) -> nn.Module:
    """Returns a module whose parameters are allocated but never written, so that they take no memory."""

    def drop_values(layer: nn.Module, name: str, parameter: nn.Parameter) -> nn.Parameter:
        if type(parameter) is nn.Parameter and not parameter.is_meta:
            # On "meta", initializing a new parameter writes nothing. Code that replaces an existing one, as
            # `from_pretrained` does, expects a real device.
            is_new = layer._parameters.get(name) is None
            _replace_values(parameter, "meta" if is_new else "cpu")
        return parameter

    try:
        with register_module_parameter_registration_hook(drop_values), warnings.catch_warnings():
            warnings.filterwarnings("ignore", ".*meta parameter")
            module = factory()
        for tensor in (*module.parameters(), *non_parameter_tensors(module).values()):
            if tensor.is_meta:
                _replace_values(tensor, "cpu")
    except Exception as error:  # the factory reads its weights; any other error is raised again below
        log.warning("this process builds the whole model, because the factory fails without weights: %s", error)
        return factory()
    return module


def _replace_values(tensor: torch.Tensor, device: str) -> None:
    """Gives a tensor uninitialized memory. It stays the same object, so tied weights stay tied."""
    empty = torch.empty_like(tensor, device=device)
    replacement = nn.Parameter(empty, tensor.requires_grad) if isinstance(tensor, nn.Parameter) else empty
    vars(replacement).update(vars(tensor))
    torch.utils.swap_tensors(tensor, replacement)


def named_attributes(module: nn.Module) -> dict[str, object]:
    """Returns the attributes of the module and all submodules, by names such as ``encoder.dropout.p``."""
    attributes = {}
    for path, submodule in module.named_modules():
        for name, value in vars(submodule).items():
            attributes[f"{path}.{name}".lstrip(".")] = value
    return attributes


def non_parameter_tensors(module: nn.Module) -> dict[str, torch.Tensor]:
    """Returns the buffers, and the tensors that are plain attributes."""
    unregistered = {name: value for name, value in named_attributes(module).items() if type(value) is torch.Tensor}
    return dict(module.named_buffers()) | unregistered
