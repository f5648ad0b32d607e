"""Saves the whole `state_dict` of a torch module as safetensors."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import torch
from safetensors.torch import save_file

from umbel.export.messages import SavedModel
from umbel.tensors.layout import FILE_METADATA

FILE = "model.safetensors"


def save_state_dict(module: torch.nn.Module, folder: Path) -> SavedModel:
    # torch.compile adds this part to the names, and the module is loaded without it.
    state = {name.replace("_orig_mod.", ""): value for name, value in module.state_dict().items()}
    tensors = {name: value for name, value in state.items() if isinstance(value, torch.Tensor)}
    write_tensors(tensors, folder / FILE)
    omitted = sorted(state.keys() - tensors.keys())
    strict = ", strict=False" if omitted else ""
    loading = [
        "from safetensors.torch import load_file",
        f"# `model` is a {type(module).__name__}, made with the same settings as in the training.",
        f'model.load_state_dict(load_file(f"{{folder}}/{FILE}"){strict})',
        "model.eval()",
    ]
    warnings = [f"{name!r} is no tensor, and is left out of the state_dict" for name in omitted[:1]]
    return SavedModel("the whole `state_dict` of a torch module", loading, ["torch", "safetensors"], warnings)


def write_tensors(tensors: Mapping[str, torch.Tensor], path: Path) -> None:
    """Writes tied weights under each of their names, since `load_state_dict` asks for all of them."""
    separate = {}
    storages = set()
    for name, tensor in tensors.items():
        storage = tensor.untyped_storage().data_ptr()
        # safetensors refuses tensors that share memory.
        separate[name] = tensor.detach().to("cpu", copy=storage in storages).contiguous()
        storages.add(storage)
    save_file(separate, path, FILE_METADATA)
