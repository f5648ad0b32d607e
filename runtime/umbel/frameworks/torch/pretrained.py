"""Lets transformers read a checkpoint, because it renames, splits and joins the tensors of many architectures."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file

from umbel.frameworks.torch.tensors import as_sent, by_plain_name, names_by_tensor


def converted(module: torch.nn.Module, files: Sequence[Path]) -> dict[str, Any]:
    """Returns the values that `from_pretrained` finds in the files for tensors which have another name there.

    Values that are only renamed stay mapped from their file, and take no memory.
    """
    library = sys.modules.get("transformers.modeling_utils")
    model: Any = getattr(module, "_orig_mod", module)
    if library is None or not isinstance(model, library.PreTrainedModel):
        return {}
    stored = {name: tensor for file in files for name, tensor in load_file(file).items()}
    lacking = [names[0] for names in names_by_tensor(by_plain_name(model)) if stored.keys().isdisjoint(names)]
    if not lacking:
        return {}
    types = {tensor.dtype for tensor in stored.values() if tensor.is_floating_point()}
    loaded, found = type(model).from_pretrained(
        None,
        config=model.config,
        state_dict=stored,
        dtype=types.pop() if len(types) == 1 else model.dtype,
        ignore_mismatched_sizes=True,
        output_loading_info=True,
    )
    made_up = {*found["missing_keys"], *(name for name, *_ in found["mismatched_keys"])}
    values = by_plain_name(loaded)
    return {name: as_sent(values[name]) for name in lacking if name in values and name not in made_up}
