"""Lets transformers read a checkpoint, because it renames, splits and joins the tensors of many architectures."""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file

from umbel.frameworks.torch.tensors import as_sent, group_tied_names, unwrapped_state_dict
from umbel.sdk.api import Unsupported
from umbel.tensors.checkpoint_names import ConvertedCheckpoint, more_layers


def convert_checkpoint(module: torch.nn.Module, files: Sequence[Path]) -> ConvertedCheckpoint | None:
    """Loads the tensors whose names in the checkpoint differ from their names in the module.

    Values that are only renamed stay mapped from their file, and take no memory. Returns None for a module that is not
    of transformers. Raises Unsupported for layers that neither the module nor the library expects.
    """
    library = sys.modules.get("transformers.modeling_utils")
    model: Any = getattr(module, "_orig_mod", module)  # without the wrapper of torch.compile
    if library is None or not isinstance(model, library.PreTrainedModel):
        return None
    stored = {name: tensor for file in files for name, tensor in load_file(file).items()}
    expected = unwrapped_state_dict(model)
    lacks_tensors = any(stored.keys().isdisjoint(names) for names in group_tied_names(expected))
    if lacks_tensors or more_layers(stored, expected):
        return _rename(model, stored, expected)
    has_extra_tensors = not stored.keys() <= expected.keys()
    return ConvertedCheckpoint(renamed={}, is_all_expected=not has_extra_tensors or _accepts_extra(model, stored))


def _accepts_extra(model: Any, stored: dict[str, torch.Tensor]) -> bool:
    """Whether transformers knows the checkpoint's extra tensors to be obsolete, as GPT-2's attention masks are."""
    try:
        _, loading_info = _from_pretrained(model, stored)
        return not loading_info["unexpected_keys"]
    except Exception:  # a subclass may take other arguments; its tensors are all there
        return False


def _rename(model: Any, stored: dict[str, torch.Tensor], expected: Mapping[str, Any]) -> ConvertedCheckpoint:
    """Lets transformers load the checkpoint, and takes the tensors that were missing by name. Raises Unsupported."""
    tied_names = list(group_tied_names(expected))
    missing = [names[0] for names in tied_names if stored.keys().isdisjoint(names)]
    loaded, loading_info = _from_pretrained(model, stored)
    prefix = f"{model.base_model_prefix}."
    unexpected = loading_info["unexpected_keys"]  # with or without the prefix
    message = more_layers({n.removeprefix(prefix) for n in unexpected}, {n.removeprefix(prefix) for n in expected})
    if message:
        raise Unsupported(message)
    # transformers fills these with random values, which must not pass for the checkpoint's.
    newly_initialized = {*loading_info["missing_keys"], *(name for name, *_ in loading_info["mismatched_keys"])}
    values = unwrapped_state_dict(loaded)
    for names in tied_names:  # if transformers has untied shared weights, each copy is returned
        if len({values[name].data_ptr() for name in names if name in values}) > 1:
            missing += [name for name in names if name not in stored]
    renamed = {name: as_sent(values[name]) for name in missing if name in values and name not in newly_initialized}
    return ConvertedCheckpoint(renamed=renamed, is_all_expected=not unexpected)


def _from_pretrained(model: Any, stored: dict[str, torch.Tensor]) -> Any:
    """Returns a second model of this class with the stored weights, and its ``loading_info``."""
    types = {tensor.dtype for tensor in stored.values() if tensor.is_floating_point()}
    return type(model).from_pretrained(
        None,
        config=model.config,
        state_dict=stored,
        dtype=types.pop() if len(types) == 1 else model.dtype,
        ignore_mismatched_sizes=True,
        output_loading_info=True,
    )
