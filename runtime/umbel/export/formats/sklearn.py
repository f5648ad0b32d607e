"""Saves an estimator or pipeline of scikit-learn with all that it needs to predict, and without a pickle."""

import json
import warnings
from pathlib import Path
from typing import Any

import numpy as np

from umbel.errors import described
from umbel.export.formats.checks import OTHER_CODE
from umbel.export.formats.classes import locate_classes
from umbel.export.formats.estimator_code import EstimatorCode
from umbel.export.formats.tensors import save_arrays
from umbel.export.messages import ExportRequest, SavedModel
from umbel.frameworks.sklearn import adapter, fitted_state
from umbel.sdk.model_file import ModelFile

VALUES = "values.json"
ADVICE = "The lines set attributes that may differ between versions of scikit-learn, so use the one named below."
NO_LINES = "the card cannot build the estimator ({}), so it loads only its arrays; umbel.sklearn.load builds it"
TRIAL_ROWS = 20


def export_estimator(request: ExportRequest, estimator: Any) -> SavedModel:
    """Saves the attributes with which it predicts. Those of a scaler may differ from the file's."""
    with warnings.catch_warnings(record=True) as caught:
        adapter.load_file(estimator, ModelFile(request.model, mapped=True), OTHER_CODE)
    code = EstimatorCode(estimator)
    arrays = fitted_state.get_arrays(estimator) | code.arrays
    saved = save_arrays(request, arrays, [str(warning.message) for warning in caught])
    saved.classes = locate_classes(request, estimator, code.estimators)
    lines = [*code.imports, *saved.loading]
    if code.values:
        Path(request.folder, VALUES).write_text(json.dumps(code.values) + "\n", "utf-8")
        lines = ["import json, pathlib", *lines, f'values = json.loads(pathlib.Path(folder, "{VALUES}").read_bytes())']
    lines += code.statements
    fault = _try_lines(lines, {**code.of_job, "folder": request.folder}, estimator)
    if fault:
        saved.warnings.append(NO_LINES.format(fault))
        return saved
    content = f"the fitted values of a {type(estimator).__name__} of scikit-learn"
    packages = ["scikit-learn", *saved.packages]
    return SavedModel(
        content=content,
        loading=lines,
        packages=packages,
        warnings=saved.warnings,
        advice=ADVICE,
        classes=saved.classes,
        predictor="model.predict",
    )


def _try_lines(lines: list[str], variables: dict[str, Any], estimator: Any) -> str:
    """Runs the card's lines, and returns what is wrong with their model; "" if nothing is.

    The other steps have all their attributes. The last one has only some, so its predictions are compared.
    """
    predictor = fitted_state.final_step(estimator)
    try:
        exec("\n".join(lines), variables)
        built = fitted_state.final_step(variables["model"])
        inputs = np.random.default_rng(0).normal(size=(TRIAL_ROWS, predictor.n_features_in_))
        with warnings.catch_warnings(action="ignore"):  # that the inputs have no names
            actual = built.predict(inputs)
            expected = predictor.predict(inputs)
        # An array's order in memory may change the last bits of a product.
        is_same = np.allclose(actual, expected) if expected.dtype.kind == "f" else np.array_equal(actual, expected)
    except Exception as error:  # a class of the user's own may raise anything
        return described(error)
    return "" if is_same else "its predictions differ"
