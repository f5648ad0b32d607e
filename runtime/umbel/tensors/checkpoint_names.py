"""Compares the names in a checkpoint with those of a model, for what a comparison tensor by tensor would miss."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from umbel.tensors.layout import Array

BLOCK = 2**20  # values that are compared at once, since the arrays may be mapped files
INDEX = re.compile(r"(?<![^.])\d+(?=\.)")  # of a layer, as in "encoder.layers.3.weight"


class ConvertedCheckpoint(NamedTuple):
    """What a model's library makes of a checkpoint.

    Attributes:
        renamed: The tensors that the checkpoint has under other names, by their names in the model.
        is_all_expected: Whether the library expects every tensor of the checkpoint, or knows it to be obsolete.
    """

    renamed: dict[str, Array]
    is_all_expected: bool


def without_prefix(arrays: Mapping[str, Array], names: set[str], aliases: Mapping[str, str]) -> Mapping[str, Array]:
    """Returns the arrays with the app's names, if the file's names differ only by a prefix that all have. Wrappers add
    one, such as ``module.`` or ``_orig_mod.``."""
    parts = min(arrays, default="").split(".")
    # A common prefix begins every name, so any one name gives the candidates: for "a.b.c" they are "", "a." and "a.b.".
    for length in range(len(parts)):
        prefix = "".join(f"{part}." for part in parts[:length])
        renamed = {name.removeprefix(prefix): array for name, array in arrays.items() if name.startswith(prefix)}
        if len(renamed) == len(arrays) and names <= {aliases.get(name, name) for name in renamed}:
            return renamed
    return arrays


def untied(arrays: Mapping[str, Array], tied: Iterable[Sequence[str]]) -> str:
    """Returns the fault if a checkpoint has different values for names that are one tensor in the model, or else ""."""
    for names in tied:
        stored = [name for name in names if name in arrays]
        for other in stored[1:]:
            if not _are_equal(arrays[stored[0]], arrays[other]):
                return (
                    f"has different values for {stored[0]!r} and {other!r}, which your model ties; untie them in your "
                    "code, as `from_pretrained` does, or remove one from the checkpoint"
                )
    return ""


def _are_equal(one: Array, other: Array) -> bool:
    left = one.reshape(-1)
    right = other.reshape(-1)
    starts = range(0, one.size, BLOCK)
    return one.shape == other.shape and all(np.array_equal(left[n : n + BLOCK], right[n : n + BLOCK]) for n in starts)


def more_layers(stored: Iterable[str], model_names: Collection[str]) -> str:
    """Returns the fault if a checkpoint has a layer that the model lacks, or else "". Such a tensor is named like one
    of the model's, but with an index that the model does not have there."""
    name_patterns = {INDEX.sub("#", name) for name in model_names}
    layers = {layer for name in model_names for layer in _list_layers(name)}
    for name in sorted(stored):
        if INDEX.sub("#", name) in name_patterns and not layers.issuperset(_list_layers(name)):
            return (
                f"has more layers than your model, such as the layer of {name!r}; specify a checkpoint of this model, "
                "or remove spec.model.initial and load it in your code"
            )
    return ""


def _list_layers(name: str) -> list[str]:
    """For "blocks.3.mlp.0.weight", returns "blocks.3" and "blocks.3.mlp.0"."""
    return [name[: index.end()] for index in INDEX.finditer(name)]
