"""Notes what a script makes before its loop, by wrapping public constructors and `fit`.

Umbel keeps the optimizers through restarts; see `found_objects`. A silo compares the class folders, scalers and
encoders with those of the sample; see `umbel.client.scripts.data_checks`.
"""

import contextlib
import copy
import gc
import os
import pickle
import sys
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import ModuleType
from typing import Any

import numpy as np

from umbel.common.imports import AfterImport
from umbel.script.messages import ClassFolder, DataUse, Fitted
from umbel.script.wrappers import observe_calls

# The last three do not call the constructor of their base class.
SCHEDULERS = ("LRScheduler", "ReduceLROnPlateau", "SequentialLR", "ChainedScheduler")
# The classes of scikit-learn, with the attributes in which they have what they have learned.
SCALERS = {
    "StandardScaler": ("mean_", "scale_"),
    "MinMaxScaler": ("min_", "scale_"),
    "MaxAbsScaler": ("scale_",),
    "RobustScaler": ("center_", "scale_"),
    "QuantileTransformer": ("quantiles_",),
    "PowerTransformer": ("lambdas_",),
    "KBinsDiscretizer": ("bin_edges_",),
    "TargetEncoder": ("encodings_",),
}
ENCODERS = ("LabelEncoder", "LabelBinarizer", "MultiLabelBinarizer", "OrdinalEncoder", "OneHotEncoder")
# The `fit_transform` of these does not call `fit`.
FIT_WHILE_TRANSFORMING = ("LabelEncoder", "MultiLabelBinarizer", "PowerTransformer", "TargetEncoder")
SCALING_FUNCTIONS = ("minmax_scale", "maxabs_scale", "robust_scale")
CROSS_VALIDATIONS = ("cross_val_score", "cross_validate", "cross_val_predict", "learning_curve", "validation_curve")


class MadeObjects:
    """What a script has made while `watching` was entered.

    Attributes:
        reads_names: Whether the script has called `umbel.script.data`.
    """

    def __init__(self) -> None:
        self.reads_names = False
        self._steppers: list[weakref.ref[Any]] = []
        self._datasets: list[Any] = []
        self._fits: list[tuple[weakref.ref[Any], Fitted]] = []
        self._wrappers = contextlib.ExitStack()

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Wraps each library as soon as it is imported, which a fork server may have done already."""
        wrappers: Mapping[str, Callable[[ModuleType], None]] = {
            "torch.optim": self._wrap_optimizers,
            "torch.amp": lambda amp: self._wrap(amp.GradScaler, "__init__", self._note_stepper),
            "torchvision.datasets": lambda datasets: self._wrap(datasets.DatasetFolder, "__init__", self._note_dataset),
            "sklearn.preprocessing": self._wrap_preprocessing,
            "sklearn.model_selection": self._wrap_cross_validation,
        }
        finder = AfterImport(wrappers, lambda module: wrappers[module.__name__](module))
        with self._wrappers:
            sys.meta_path.insert(0, finder)
            self._wrappers.callback(sys.meta_path.remove, finder)
            for name in wrappers.keys() & sys.modules.keys():
                wrappers[name](sys.modules[name])
            yield

    def _wrap(self, kind: type, method: str, note: Callable[[Any], None]) -> None:
        self._wrappers.enter_context(observe_calls(kind, method, after=lambda own, *_, **__: note(own)))

    # ---- optimizers, schedulers and gradient scalers

    def _wrap_optimizers(self, optim: ModuleType) -> None:
        for kind in (optim.Optimizer, *(getattr(optim.lr_scheduler, name) for name in SCHEDULERS)):
            self._wrap(kind, "__init__", self._note_stepper)

    def _note_stepper(self, own: Any) -> None:
        self._steppers.append(weakref.ref(own))

    def list_steppers(self) -> list[Any]:
        """Returns the optimizers, schedulers and gradient scalers that the script still has, the oldest first."""
        if sum(hasattr(reference(), "param_groups") for reference in self._steppers) > 1:
            gc.collect()  # or a discarded optimizer in a reference cycle would be found in some processes only
        alive = (own for reference in self._steppers if (own := reference()) is not None)
        return list({id(own): own for own in alive}.values())

    # ---- what depends on the data

    def _note_dataset(self, dataset: Any) -> None:
        if type(dataset).find_classes is sys.modules["torchvision.datasets"].DatasetFolder.find_classes:
            self._datasets.append(dataset)

    def _wrap_preprocessing(self, preprocessing: ModuleType) -> None:
        for name in (*SCALERS, *ENCODERS):
            kind = getattr(preprocessing, name)
            for method in ("fit", "fit_transform") if name in FIT_WHILE_TRANSFORMING else ("fit",):
                self._wrap(kind, method, lambda own, name=name: self._note_fit(own, name))  # type: ignore[misc]
            if hasattr(kind, "partial_fit"):
                self._wrap(kind, "partial_fit", lambda own, name=name: self._note_fit(own, name, adds=True))  # type: ignore[misc]
        for name in SCALING_FUNCTIONS:
            self._wrappers.enter_context(observe_calls(preprocessing, name, around=self._ignoring_fits_by_row))

    def _wrap_cross_validation(self, model_selection: ModuleType) -> None:
        """These functions fit copies, which transform none of the script's rows."""
        for name in CROSS_VALIDATIONS:
            self._wrappers.enter_context(observe_calls(model_selection, name, around=self._ignoring_fits))

    @contextlib.contextmanager
    def _ignoring_fits(self, *_: Any, **__: Any) -> Iterator[None]:
        count = len(self._fits)
        try:
            yield
        finally:
            del self._fits[count:]

    def _ignoring_fits_by_row(self, *_: Any, axis: int = 0, **__: Any) -> contextlib.AbstractContextManager[None]:
        """With axis=1, each row is scaled by itself, which is the same in every silo."""
        return self._ignoring_fits() if axis == 1 else contextlib.nullcontext()

    def _note_fit(self, own: Any, kind: str, *, adds: bool = False) -> None:
        """Records the values now, since a script may fit one object to each of its columns in turn.

        Args:
            adds: Whether this call has added rows to the object's last one.
        """
        # scikit-learn sets this inside its estimators and functions, many of which use an encoder of their own.
        if sys.modules["sklearn"].get_config()["skip_parameter_validation"]:
            return
        if adds:
            last = max((index for index, (fitted, _) in enumerate(self._fits) if fitted() is own), default=None)
            if last is not None:
                del self._fits[last]
        fitted = Fitted(kind, values=_read_values(own, kind)) if kind in SCALERS else _read_numbers(own, kind)
        self._fits.append((weakref.ref(own), fitted))

    def describe_data_use(self, keep: Iterable[Any]) -> DataUse:
        """Returns what the script has derived from its data, except for the scalers and encoders in ``keep``."""
        exempt: dict[int, Any] = {}  # by id; a deep copy visits the steps of a pipeline too
        copy.deepcopy(list(_find_transformers(keep)), exempt)
        folders = [
            ClassFolder(os.path.abspath(dataset.root), list(dataset.classes))
            for dataset in self._datasets
            if dataset.target_transform is None
        ]
        self._datasets = []
        fits = [fitted for own, fitted in self._fits if own() is None or id(own()) not in exempt]
        return DataUse(folders, fits, self.reads_names)


def is_transformer(candidate: Any) -> bool:
    """Whether it is a scaler, an encoder or a pipeline of scikit-learn."""
    return hasattr(candidate, "get_params") and (hasattr(candidate, "transform") or hasattr(candidate, "steps"))


def list_picklable_steps(transformer: Any) -> list[Any]:
    """Returns the transformer, or the steps of a pipeline. A step with a lambda is left out, which learns nothing."""
    if hasattr(transformer, "steps"):
        steps = (step for _, step in transformer.steps if hasattr(step, "get_params"))
        return [inner for step in steps for inner in list_picklable_steps(step)]
    try:
        pickle.dumps(transformer)
    except pickle.PicklingError, AttributeError:
        return []
    return [transformer]


def _find_transformers(objects: Iterable[Any], depth: int = 3) -> Iterator[Any]:
    """Also looks into containers, such as a dict with an encoder for each column."""
    for own in objects:
        if is_transformer(own):
            yield own
        elif depth and isinstance(own, dict | list | tuple):
            yield from _find_transformers(own.values() if isinstance(own, dict) else own, depth - 1)


def _read_values(scaler: Any, kind: str) -> list[Any]:
    learned = [value for name in SCALERS[kind] if (value := getattr(scaler, name, None)) is not None]
    # Some of them are lists of arrays, one for each column.
    parts = (value if isinstance(value, list) or value.dtype == object else [value] for value in learned)
    return [np.array(array.tolist(), np.float64) for part in parts for array in part]


def _read_numbers(encoder: Any, kind: str) -> Fitted:
    columns = encoder.categories_ if hasattr(encoder, "categories_") else [encoder.classes_]
    # As text, so that NaN equals itself. A column with a missing value has floats in place of its integers.
    labels = [[str(int(it) if isinstance(it, float) and it.is_integer() else it) for it in c.tolist()] for c in columns]
    if kind == "OneHotEncoder":  # it numbers the values of all columns in one row
        labels = [[f"{index} {label}" for index, column in enumerate(labels) for label in column]]
    return Fitted(kind, labels=labels)
