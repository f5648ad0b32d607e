"""Loads the result of a job into a module."""

from __future__ import annotations

import os
from typing import TypeVar

import torch

from umbel.sdk.adapters.torch_module import as_sent, as_tensor, by_plain_name, names_by_tensor
from umbel.sdk.model_file import ModelFile
from umbel.sdk.model_file import ModelFileError as ModelFileError

Loaded = TypeVar("Loaded", bound=torch.nn.Module)


def load(module: Loaded, path: str | os.PathLike[str]) -> Loaded:
    """Loads the model of a job into a PyTorch module, and returns the module.

    It warns if the file lacks trained tensors, such as private ones, or if the frozen weights differ from those of the
    training.

    Args:
        module: The module to load into. It may be compiled or wrapped, and have tied or frozen weights.
        path: The ``model.safetensors`` that a job has written.

    Raises:
        UmbelError: A tensor in the file does not fit the module. The module is then unchanged.

    Example:
        With the ``torch_client.py`` of `umbel.torch.federate`:

        >>> import torch
        >>> run = umbel.simulate(umbel.Job("torch_client:app", rounds=5), quiet=True)
        >>> model = umbel.torch.load(torch.nn.Linear(1, 1), run.path / "model.safetensors")
        >>> round(model(torch.tensor([3.0])).item(), 1)
        6.0
    """
    file, plain = ModelFile(path), by_plain_name(module)
    stored = {
        name: value for name, value in module.state_dict(keep_vars=True).items() if isinstance(value, torch.Tensor)
    }
    tensors = plain | stored
    targets = {n: torch.view_as_real(t.detach()) if t.is_complex() else t.detach() for n, t in tensors.items()}
    file.check({name: tuple(t.shape) for name, t in targets.items()}, "make the module with the job's own factory")
    for name, array in file.arrays.items():
        targets[name].copy_(as_tensor(array))
    loaded = {id(tensors[name]) for name in file.arrays}
    left = [name for name, *_ in names_by_tensor(plain) if id(plain[name]) not in loaded]
    file.warn_of((n, as_sent(plain[n]) if n in file.frozen else None, plain[n].requires_grad) for n in left)
    return module
