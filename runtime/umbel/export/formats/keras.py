"""Saves a Keras model as a ``.keras`` file."""

from pathlib import Path
from typing import Any

import keras

from umbel.export.formats.checks import OTHER_CODE, check_unloaded, refuse_torch_options
from umbel.export.formats.classes import locate_classes
from umbel.export.messages import ExportRequest, SavedModel
from umbel.frameworks.keras.adapter import load_file
from umbel.frameworks.keras.names import weights_by_name
from umbel.sdk.model_file import ModelFile

FILE = "model.keras"


def export_keras(request: ExportRequest, model: Any) -> SavedModel:
    refuse_torch_options(request)
    unloaded = load_file(model, ModelFile(request.model, mapped=True), OTHER_CODE)
    warnings = check_unloaded(request, unloaded, weights_by_name(model))
    # The optimizer's state is not the training's, and a loss of the user's own would be needed to load the file.
    keras.Model.compile(model, optimizer=None)  # a subclass may have other arguments
    model.compiled = False
    model.save(Path(request.folder, FILE))
    loading = [
        "import keras",
        f'model = keras.saving.load_model(f"{{folder}}/{FILE}")  # pass classes of your own as custom_objects',
    ]
    classes = locate_classes(request, model, _list_layers(model))
    return SavedModel("a Keras model", loading, ["keras"], warnings, classes=classes)


def _list_layers(model: Any) -> list[Any]:
    return [part for layer in getattr(model, "layers", ()) for part in (layer, *_list_layers(layer))]
