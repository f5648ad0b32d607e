"""Lets transformers read a checkpoint, because it renames, splits and joins the tensors of many architectures."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file

from umbel.frameworks.torch.tensors import as_sent, group_tied_names, unwrapped_state_dict
from umbel.sdk.api import Unsupported
from umbel.tensors.checkpoint_names import more_layers


def convert_checkpoint(module: torch.nn.Module, files: Sequence[Path]) -> tuple[dict[str, Any], bool] | None:
    """Loads the tensors whose names in the checkpoint differ from their names in the module.

    Returns those tensors, and whether the checkpoint has no unexpected ones. transformers knows which tensors are only
    obsolete, such as GPT-2's attention masks.

    Values that are only renamed stay mapped from their file, and take no memory. Returns None for a module that is not
    of transformers. Raises Unsupported for layers that neither the module nor the library expects.
    """
    library = sys.modules.get("transformers.modeling_utils")
    model: Any = getattr(module, "_orig_mod", module)  # without the wrapper of torch.compile
    if library is None or not isinstance(model, library.PreTrainedModel):
        return None
    stored = {name: tensor for file in files for name, tensor in load_file(file).items()}
    expected = unwrapped_state_dict(model)
    tied_names = list(group_tied_names(expected))
    missing = [names[0] for names in tied_names if stored.keys().isdisjoint(names)]
    if not (missing or more_layers(stored, expected)):
        # Nothing has to be renamed. transformers is asked only whether the checkpoint's extra tensors are harmless.
        if stored.keys() <= expected.keys():
            return {}, True
        try:
            _, loading_info = _from_pretrained(model, stored)
            return {}, not loading_info["unexpected_keys"]
        except Exception:  # a subclass may take other arguments; its tensors are all there
            return {}, False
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
    return renamed, not unexpected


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
