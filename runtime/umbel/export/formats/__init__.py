"""Loads trained weights into a model and saves it, in the process where the job's code built the model.

Start with `checks`.
"""

import json
import sys
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from umbel.common.contracts.job_code import list_imported_files, name_in_folder
from umbel.errors import UmbelError, described
from umbel.export.formats import tensors
from umbel.export.formats.checks import check_settings
from umbel.export.messages import ExportRequest, SavedModel
from umbel.frameworks.common.model_builder import ModelBuilder
from umbel.script.weights import Weights
from umbel.sdk.api import Client
from umbel.sdk.context import Context
from umbel.sdk.seeding import seed_globals


def export_script_model(request: ExportRequest, weights: Weights) -> None:
    """Exports a script's model. It runs in the script's process, once the script has reached its loop."""
    if weights.model is None:
        _answer_with(request, partial(tensors.export_tree, request, weights))
    else:
        _answer_with(request, partial(_export_script_object, request, weights))


def export_client_model(request: ExportRequest, app: Client, context: Context) -> None:
    """Builds the model of a job with a `Client`, and exports it.

    Any exception that the user's code raises while it builds the model is passed on.
    """
    if isinstance(app, ModelBuilder):
        seed_globals(request.seed, 0, "")
        model = app.build_model(context)
        check_settings(request, model)  # before a trainer is made, which may change the model's config
        _answer_with(request, partial(_export_object, request, model, app.find_processor(context)))
    else:
        _answer_with(request, partial(tensors.export_initial, request, tensors.call_initial(request, app)))


def _export_script_object(request: ExportRequest, weights: Weights) -> SavedModel:
    check_settings(request, weights.model)
    weights.resize(tensors.read_private_shapes(request))
    return _export_object(request, weights.model, weights.processor)


def _export_object(request: ExportRequest, model: Any, processor: Any) -> SavedModel:
    # Keras comes first, since its models are torch modules too if that is its backend.
    if "keras" in sys.modules and isinstance(model, sys.modules["keras"].Model):
        from umbel.export.formats.keras import export_keras

        return export_keras(request, model)
    if "torch" in sys.modules and isinstance(model, sys.modules["torch"].nn.Module):
        from umbel.export.formats.torch import export_module

        return export_module(request, model, processor)
    from umbel.export.formats.sklearn import export_estimator

    return export_estimator(request, model)


def _answer_with(request: ExportRequest, export: Callable[[], SavedModel]) -> None:
    """Runs ``export``, and writes its result or its error as the answer.

    No exception may pass into a script, which could catch it and continue.
    """
    try:
        write_answer(request, export())
    except UmbelError as error:
        write_answer(request, str(error))
    except Exception as error:  # each library has its own exceptions, also for a full disk
        write_answer(request, f"the model's library cannot save it: {described(error)}")


def write_answer(request: ExportRequest, answer: SavedModel | str) -> None:
    """Writes the export's result to the file ``request.answer``.

    Args:
        answer: What was saved, or why nothing was saved.
    """
    if isinstance(answer, SavedModel):
        answer.imported = name_in_folder(list_imported_files(), request.reference, [request.code])
    content = " ".join(answer.split()) if isinstance(answer, str) else asdict(answer)
    Path(request.answer).write_text(json.dumps(content), "utf-8")
