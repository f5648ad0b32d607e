"""Copies the tensors of a job's model into a torch module, for `umbel.torch.load` and for an export."""

from functools import partial

import torch

from umbel.frameworks.torch.tensors import as_sent, as_tensor, group_tied_names, unwrapped_state_dict
from umbel.sdk.model_file import ModelFile, Unloaded


def load_file(module: torch.nn.Module, file: ModelFile, remedy: str) -> list[Unloaded]:
    """Returns the tensors that the module uses and the file lacks. Raises ModelFileError before it changes any."""
    # The file of an older job has the names of the wrapped module, so a tensor is accepted under both.
    unwrapped = unwrapped_state_dict(module)
    wrapped = {
        name: value for name, value in module.state_dict(keep_vars=True).items() if isinstance(value, torch.Tensor)
    }
    tensors = unwrapped | wrapped
    targets = {name: _real_view(tensor) for name, tensor in tensors.items()}
    file.check({name: tuple(target.shape) for name, target in targets.items()}, remedy)
    for name, array in file.arrays.items():
        targets[name].copy_(as_tensor(array))
    loaded = {tensors[name] for name in file.arrays}
    used = without_replaced(unwrapped)
    not_loaded = {names[0]: used[names[0]] for names in group_tied_names(used) if used[names[0]] not in loaded}
    return [Unloaded(name, partial(as_sent, tensor), tensor.requires_grad) for name, tensor in not_loaded.items()]


def without_replaced(tensors: dict[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    """Leaves out the originals of peft's ``modules_to_save``, such as a new head. It computes with trained copies."""
    wrappers = {name.partition(".modules_to_save.")[0] for name in tensors if ".modules_to_save." in name}
    originals = tuple(f"{wrapper}.original_module." for wrapper in wrappers)
    return {name: tensor for name, tensor in tensors.items() if not name.startswith(originals)}


def _real_view(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a view with the shape that the tensor has in a model file, where a complex number is a pair."""
    return torch.view_as_real(tensor.detach()) if tensor.is_complex() else tensor.detach()
