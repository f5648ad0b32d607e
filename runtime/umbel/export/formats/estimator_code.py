"""Writes a fitted estimator of scikit-learn as lines of Python that build it again, and the values that they read.

scikit-learn has no format but pickle, which can run code when it is loaded. These lines can be read before they run:

    scaler = StandardScaler()
    scaler.mean_ = parameters["scaler.mean_"]
"""

import inspect
import json
import keyword
import math
import re
from collections import UserList
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np
from scipy import sparse
from scipy.interpolate import BSpline

from umbel.errors import UmbelError
from umbel.export.formats.classes import format_import, is_installed
from umbel.export.messages import ExportError
from umbel.frameworks.sklearn import fitted_state
from umbel.tensors.layout import DTYPES, Array

# What the last step needs for a prediction. Its other attributes describe the dummy data that has created its arrays.
OF_PREDICTOR = (
    *fitted_state.LINEAR,
    *fitted_state.LAYERS,
    *("classes_", "feature_names_in_", "n_features_in_", "n_layers_", "n_outputs_", "out_activation_"),
    "_label_binarizer",
)
OF_SPLINE = ("t", "c", "k", "extrapolate")  # the arguments of BSpline
RESERVED = ("folder", "json", "load_file", "np", "parameters", "sparse", "values")
LONGEST_INLINE = 80  # characters; a longer list or dict, such as a vocabulary, goes into `EstimatorCode.values`


class NoSafeForm(UmbelError):
    """The error that only a pickle could hold a value."""


class EstimatorCode:
    """The lines that build an estimator or pipeline as ``model``. The constructor raises ExportError.

    Attributes:
        statements: The lines that follow `imports`.
        estimators: The model, and all that it holds.
        arrays: The tensors that the lines read from ``parameters``.
        values: The lists and dicts that they read from ``values``, which JSON can hold.
        of_job: The functions and classes that the job's code defines, by the names that the lines expect.
    """

    def __init__(self, model: Any) -> None:
        self.statements: list[str] = []
        self.estimators: list[Any] = []
        self.arrays: dict[str, Array] = {}
        self.values: dict[str, Any] = {}
        self.of_job: dict[str, Any] = {}
        self._predictor = fitted_state.final_step(model)
        self._imports: set[str] = set()
        self._variables: dict[int, str] = {}  # by the id of each estimator that is written
        self._taken = {*RESERVED, "model"}
        self._write_estimator(model, "")

    @property
    def imports(self) -> list[str]:
        return sorted(self._imports, key=lambda line: (line.startswith("#"), line.startswith("from"), line))

    def _write_estimator(self, estimator: Any, path: str) -> str:
        """Adds the statements that build the estimator, and returns the name of its variable.

        Args:
            path: The prefix for the names of the estimator's arrays.
        """
        if id(estimator) in self._variables:
            return self._variables[id(estimator)]
        is_root = not self.estimators
        self.estimators.append(estimator)
        variable = self._variables[id(estimator)] = "model" if is_root else self._name_variable(path)
        settings = estimator.get_params(deep=False) if hasattr(estimator, "get_params") else {}
        # What wraps or holds other estimators adds nothing to their names: "pca.components_" may be frozen.
        arguments = [
            f"{name}={self._format_part(estimator, value, path if _holds_estimators(value) else _join(path, name))}"
            for name, value in _list_changed(estimator, settings)
        ]
        attributes = {
            name: self._format_part(estimator, value, _join(path, name), is_fitted=True)
            for name, value in self._list_fitted(estimator, settings)
        }
        self.statements.append(f"{variable} = {self._refer_to(type(estimator), path)}({', '.join(arguments)})")
        self.statements += (f"{variable}.{name} = {value}" for name, value in attributes.items())
        if estimator is self._predictor and hasattr(estimator, "_base_loss"):  # a GLM predicts through its loss's link
            self.statements.append(f"{variable}._base_loss = {variable}._get_loss()")
        return variable

    def _list_fitted(self, estimator: Any, settings: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
        for name, value in vars(estimator).items():
            is_needed = name in OF_PREDICTOR or estimator is not self._predictor
            if is_needed and name not in settings and not isinstance(value, np.random.RandomState):
                yield name, value

    def _format_part(self, estimator: Any, value: Any, path: str, *, is_fitted: bool = False) -> str:
        try:
            if is_fitted:
                _refuse_fitted_functions(value)
            return self._format(value, path)
        except NoSafeForm as error:
            raise ExportError(
                f"{path}: this part of a {type(estimator).__name__} contains a {error}, which only a pickle can "
                "store, so the folder could not predict; load the model with umbel.sklearn.load, and save it as you "
                "prefer"
            ) from None

    def _format(self, value: Any, path: str) -> str:
        """Returns an expression for the value. Raises NoSafeForm."""
        if isinstance(value, np.generic | np.dtype | np.ndarray) or sparse.issparse(value):
            return self._format_numpy(value, path)
        if value is None or isinstance(value, bool | int | str | bytes | slice | range):
            return repr(value)
        if isinstance(value, float):
            return repr(value) if math.isfinite(value) else f'float("{value}")'
        if _is_estimator(value):
            return self._write_estimator(value, path)
        if type(value) in (list, tuple, dict, set, frozenset):
            return self._format_collection(value, path)
        # Before scikit-learn 1.7, a ColumnTransformer wraps its remaining columns, only to warn whoever reads them.
        if isinstance(value, UserList) and type(value).__module__.startswith("sklearn."):
            return self._format_collection(value.data, path)
        if isinstance(value, BSpline):  # of a SplineTransformer
            self._imports.add("from scipy.interpolate import BSpline")
            parts = (self._format(getattr(value, part), _join(path, part)) for part in OF_SPLINE)
            return f"BSpline({', '.join(parts)})"
        if callable(value):
            return self._refer_to(value, path)
        raise NoSafeForm(type(value).__name__)

    def _format_numpy(self, value: Any, path: str) -> str:
        if isinstance(value, np.generic):
            return self._format(value.item(), path)
        if sparse.issparse(value):
            self._imports.add("from scipy import sparse")
            rows = value.tocsr()
            parts = (self._format(getattr(rows, part), _join(path, part)) for part in ("data", "indices", "indptr"))
            return f"sparse.{type(rows).__name__}(({', '.join(parts)}), shape={tuple(map(int, rows.shape))})"
        if isinstance(value, np.ndarray) and value.dtype.name in DTYPES:
            name = _make_unique(path, self.arrays)
            self.arrays[name] = np.asarray(value, order="C")
            return f"parameters[{json.dumps(name)}]"
        dtype = value if isinstance(value, np.dtype) else value.dtype
        if dtype.kind == "V":
            raise NoSafeForm("structured array")
        self._imports.add("import numpy as np")
        if isinstance(value, np.dtype):
            return f'np.dtype("{dtype}")'
        return f'np.array({self._format(value.tolist(), path)}, "{dtype}")'

    def _format_collection(self, value: Any, path: str) -> str:
        if isinstance(value, set | frozenset):
            return f"{type(value).__name__}({self._format(sorted(value, key=repr), path)})"
        plain = _as_json(value)
        if plain is not None and len(repr(plain)) > LONGEST_INLINE:
            name = _make_unique(path, self.values)
            self.values[name] = plain
            return f"values[{json.dumps(name)}]"
        if isinstance(value, dict):
            pairs = ((self._format(key, path), self._format(inner, _join(path, key))) for key, inner in value.items())
            return f"{{{', '.join(f'{key}: {inner}' for key, inner in pairs)}}}"
        if _is_named_step(value):
            items = [self._format(item, _join(path, value[0])) for item in value]
        else:
            paths = (path if _is_named_step(item) else _join(path, index) for index, item in enumerate(value))
            items = list(map(self._format, value, paths, strict=True))
        return f"[{', '.join(items)}]" if isinstance(value, list) else f"({', '.join(items)}{',' * (len(items) == 1)})"

    def _refer_to(self, definition: Any, path: str) -> str:
        """Returns the name of a class or function, and adds its import."""
        name = getattr(definition, "__name__", "")
        if not (name.isidentifier() and hasattr(definition, "__module__")):  # such as a lambda
            name = self._name_variable(path)
            self._imports.add(f"# Define {name} as the job's code defines {path}.")
            self.of_job[name] = definition
            return name
        self._imports.add(format_import(definition))
        if not is_installed(definition):
            self.of_job[name] = definition
        self._taken.add(name)
        return name

    def _name_variable(self, path: str) -> str:
        name = re.sub(r"\W+", "_", path).strip("_").lower()
        name = _make_unique(
            name if name.isidentifier() and not keyword.iskeyword(name) else f"step_{name}", self._taken
        )
        self._taken.add(name)
        return name


def _list_changed(estimator: Any, settings: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yields the constructor's arguments that do not have their defaults."""
    parameters = inspect.signature(type(estimator)).parameters
    for name, value in settings.items():
        if name not in parameters or _holds_estimators(value) or repr(value) != repr(parameters[name].default):
            yield name, value


def _refuse_fitted_functions(value: Any) -> None:
    """Checks that a fitted value holds no callable object, since a reader of the code could not define it.

    Raises:
        NoSafeForm: If fitting has created such an object.
    """
    if isinstance(value, list | tuple | dict):
        for inner in value.values() if isinstance(value, dict) else value:
            _refuse_fitted_functions(inner)
    elif callable(value) and not (hasattr(value, "__name__") or isinstance(value, BSpline) or _is_estimator(value)):
        raise NoSafeForm(type(value).__name__)


def _is_estimator(value: Any) -> bool:
    return not isinstance(value, type) and (hasattr(value, "get_params") or hasattr(value, "transform"))


def _is_named_step(value: Any) -> bool:
    """Whether it is like ("scaler", StandardScaler()), which may go on with its columns."""
    return type(value) is tuple and len(value) > 1 and isinstance(value[0], str) and _is_estimator(value[1])


def _holds_estimators(value: Any) -> bool:
    return _is_estimator(value) or (isinstance(value, list) and any(map(_is_named_step, value)))


def _as_json(value: Any) -> Any:
    """Returns a list or dict as JSON gives it back, or None if that is not the same."""
    try:
        plain = json.loads(json.dumps(value, allow_nan=False, default=_as_number))
    except TypeError, ValueError:
        return None
    return plain if plain == value else None


def _as_number(value: Any) -> Any:
    if not isinstance(value, np.number):
        raise TypeError(type(value).__name__)
    return value.item()


def _join(path: str, name: object) -> str:
    return f"{path}.{name}" if path else str(name)


def _make_unique(name: str, taken: Any) -> str:
    while name in taken:
        name += "_"
    return name
