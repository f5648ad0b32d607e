"""Saves a model whose framework has no safe format of its own, as arrays by name."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from umbel.client import initial
from umbel.export.formats.checks import OTHER_CODE, check_unloaded, refuse_torch_options
from umbel.export.messages import ExportRequest, SavedModel
from umbel.script.weights import Weights
from umbel.sdk.api import Buffer, Client, Frozen, Tensors, Unsuitable, Unsupported
from umbel.sdk.arrays import as_array
from umbel.sdk.model_file import ModelFile, Unloaded
from umbel.tensors.file_format import contents
from umbel.tensors.layout import FILE_METADATA, Array, matches

FILE = "model.safetensors"


def call_initial(request: ExportRequest, app: Client) -> Mapping[str, Any] | None:
    """Returns None for a client without `initial`, whose job has started from a file."""
    try:
        return initial.call_initial(app, request.seed, request.config, request.local_parameters, views=True)
    except Unsupported as error:
        if isinstance(error, Unsuitable):
            raise
        return None


def export_tree(request: ExportRequest, weights: Weights) -> SavedModel:
    untrained = dict(weights.get(weights.description.shapes))
    for name, shape in read_private_shapes(request).items():
        if name in untrained:
            untrained[name] = np.zeros(shape, untrained[name].dtype)
    return export_initial(request, untrained)


def read_private_shapes(request: ExportRequest) -> dict[str, tuple[int, ...]]:
    """Returns the shapes of the private tensors in a silo's copy of the model, which need not be the sample's."""
    arrays = ModelFile(request.model, mapped=True).arrays
    return {name: array.shape for name, array in arrays.items() if matches(name, request.local_parameters)}


def export_initial(request: ExportRequest, untrained: Mapping[str, Any] | None) -> SavedModel:
    """Saves the file's tensors, with the frozen and the tied ones of the ``untrained`` model."""
    file = ModelFile(request.model, mapped=True)
    untrained = untrained or file.arrays
    arrays = {
        name: np.asarray(as_array(value.array if isinstance(value, Buffer | Frozen) else value))
        for name, value in untrained.items()
    }
    file.check({name: array.shape for name, array in arrays.items()}, OTHER_CODE)
    trained = dict(file.arrays)
    for names in untrained.tied if isinstance(untrained, Tensors) else ():
        for stored_name in file.arrays.keys() & names:
            trained |= dict.fromkeys(names, file.arrays[stored_name])
    unloaded = [
        Unloaded(name, partial(np.asarray, array), not isinstance(untrained[name], Frozen))
        for name, array in arrays.items()
        if name not in trained
    ]
    return save_arrays(request, arrays | trained, check_unloaded(request, unloaded, arrays))


def save_arrays(request: ExportRequest, arrays: Mapping[str, Array], doubts: list[str]) -> SavedModel:
    refuse_torch_options(request)
    with Path(request.folder, FILE).open("wb") as file:
        file.writelines(contents(arrays, FILE_METADATA))
    loading = ["from safetensors.numpy import load_file", f'parameters = load_file(f"{{folder}}/{FILE}")']
    if any(array.dtype.name == "bfloat16" for array in arrays.values()):
        loading.insert(0, "import ml_dtypes  # teaches NumPy the type bfloat16")
    return SavedModel("the model's tensors by name", loading, ["numpy", "safetensors"], doubts)
