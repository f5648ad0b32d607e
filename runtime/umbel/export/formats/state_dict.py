"""Saves the whole `state_dict` of a torch module as safetensors."""

import shutil
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import quote

import torch
from safetensors.torch import save_file
from torch.nn.parallel import DataParallel, DistributedDataParallel

from umbel.export.messages import SavedModel
from umbel.tensors.layout import FILE_METADATA

FILE = "model.safetensors"
ENTRIES = "entries"


def save_state_dict(module: torch.nn.Module, folder: Path) -> SavedModel:
    omitted = _write_state(module, folder / FILE)
    strict = ", strict=False" if omitted else ""
    loading = [
        "from safetensors.torch import load_file",
        f"# `model` is a {type(module).__name__}, made with the same settings as in the training.",
        f'model.load_state_dict(load_file(f"{{folder}}/{FILE}"){strict})',
        "model.eval()",
    ]
    warnings = [f"{name!r} is not a tensor, and is excluded from the state_dict" for name in omitted[:1]]
    saved = SavedModel("the whole `state_dict` of a torch module", loading, ["torch", "safetensors"], warnings)
    saved.layers = repr(module)
    if isinstance(module, torch.nn.ModuleDict):
        saved.advice = _save_entries(module, folder)
    return saved


def save_state_dict_instead(module: torch.nn.Module, folder: Path, reason: str) -> SavedModel:
    """Replaces what is in the folder. Without a config, nobody can load it as another model."""
    shutil.rmtree(folder)
    folder.mkdir()
    saved = save_state_dict(module, folder)
    saved.warnings.append(f"{reason}, so it is saved as a state_dict")
    return saved


def _save_entries(modules: torch.nn.ModuleDict, folder: Path) -> str:
    """Gives each entry a file, such as a GAN's generator or an EMA. Returns what the card says of them."""
    (folder / ENTRIES).mkdir()  # since an entry may be called "model"
    files = []
    for name, module in modules.items():
        if module is not None and module.state_dict():
            files.append(f"{ENTRIES}/{quote(name, safe='')}.safetensors")
            _write_state(unwrap(module), folder / files[-1])
    listed = ", ".join(f"`{file}`" for file in files)
    return f"Each entry of the `ModuleDict` also has a file, which that module alone loads in the same way: {listed}."


def _write_state(module: torch.nn.Module, path: Path) -> list[str]:
    """Returns the names in the `state_dict` that are no tensors, and so are left out."""
    tensors, omitted = split_state(module)
    write_tensors(tensors, path)
    return omitted


def split_state(module: torch.nn.Module) -> tuple[dict[str, torch.Tensor], list[str]]:
    """Returns the tensors of the `state_dict`, and the names of its other entries."""
    # torch.compile adds this part to the names, and the module is loaded without it.
    state = {name.replace("_orig_mod.", ""): value for name, value in module.state_dict().items()}
    tensors = {name: value for name, value in state.items() if isinstance(value, torch.Tensor)}
    return tensors, sorted(state.keys() - tensors.keys())


def unwrap(module: torch.nn.Module) -> torch.nn.Module:
    """Returns the module without torch.compile and DDP around it."""
    is_parallel = isinstance(module, DataParallel | DistributedDataParallel)
    inner = dict(module.named_children()).get("module" if is_parallel else "_orig_mod")
    return module if inner is None else unwrap(inner)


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
