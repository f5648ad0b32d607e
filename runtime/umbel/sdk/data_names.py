"""The names of a job's features and classes, ``spec.data``, and the checks of a silo's data against them.

A model knows its inputs and outputs only by position. If silos order their columns or number their classes differently,
their models are averaged all the same, and the result is wrong. So the job declares both once.

The names travel to the user's code within the job's settings, under `KEY`. So they reach every process that has a
context, and they are among the terms that a silo approves. The result of ``spec.prepare`` travels with them.
"""

import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import numpy as np
from numpy.typing import ArrayLike, NDArray

from umbel.common.contracts.failure_report import DATA
from umbel.common.contracts.protocol_features import COLUMNS
from umbel.errors import UmbelError
from umbel.manifest.merging import DATA_KEY, PREPARED

KEY: Final = DATA_KEY
MOST_LISTED: Final = 10


class DataMismatch(UmbelError, ValueError):
    """A silo's data is not what the job declares. The text has the names, and stays in the silo."""

    failure = DATA


@dataclass(frozen=True, slots=True)
class DataNames:
    """The features and classes of ``spec.data``, and the result of ``spec.prepare``. `umbel.read_names` returns them.

    Attributes:
        features: The names of the model's input columns, in their order. It is empty if the job declares none,
            except for a finished model of scikit-learn whose silos had the same columns.
        classes: The names of the classes. A class's number is its position. It is empty if the job declares none.
        prepared_json: `prepared` as JSON text. It is empty if the job has no preparation.

    Example:
        >>> umbel.DataNames(classes=("ash", "beech")).class_numbers(["beech", "beech"]).tolist()
        [1, 1]
    """

    features: tuple[str, ...] = ()
    classes: tuple[str, ...] = ()
    prepared_json: str = field(default="", repr=False)

    @property
    def prepared(self) -> dict[str, Any]:
        """A new copy of the result of ``spec.prepare``. It raises UmbelError if there is none."""
        if not self.prepared_json:
            raise UmbelError("prepared: the job has no preparation; add spec.prepare")
        return dict(json.loads(self.prepared_json))

    def scale(self, table: Any) -> Any:
        """Returns the features minus their pooled means, divided by their pooled standard deviations.

        A missing value stays missing, and a constant feature is only centered. A DataFrame of pandas stays one, and any
        other table becomes an array.

        Args:
            table: A DataFrame, one row of it, or an array with the features in the declared order along its last axis.

        Raises:
            UmbelError: The job has no ``spec.prepare.scaling``, or the table lacks a feature.
        """
        prepared = self.prepared if self.prepared_json else {}
        if not prepared.keys() >= {"means", "deviations"}:
            raise UmbelError(
                "scale: the job has no means and deviations; set spec.prepare.scaling: true, and for a script that "
                'runs alone, give `script.data` prepared={"means": […], "deviations": […]}'
            )
        if hasattr(table, "to_frame") and any(isinstance(name, str) for name in getattr(table, "index", ())):
            return np.asarray(self.scale(table.to_frame().T))[0]
        values = self.select_features(table) if is_frame(table) else table
        values = values.astype(float) if hasattr(values, "iloc") and is_frame(values) else np.asarray(values, float)
        means = np.array(prepared["means"])
        if values.shape[-1:] != means.shape:
            raise DataMismatch(f"scale: the shape {values.shape} does not end with the {len(means)} features")
        return (values - means) / divisors_of(means, prepared["deviations"])

    def select_features(self, table: Any) -> Any:
        """Returns the declared columns of a DataFrame in the declared order, and leaves out all others.

        Args:
            table: A DataFrame of pandas or Polars.

        Raises:
            UmbelError: The table lacks a feature, or has one twice.
        """
        if not self.features:
            raise UmbelError("select_features: the job declares no features; list them in spec.data.features")
        if not is_frame(table):
            raise TypeError(f"select_features: a {type(table).__name__} has no named columns; pass a DataFrame")
        found = Counter(table.columns)
        missing = [name for name in self.features if name not in found]
        if missing:
            raise DataMismatch(
                f"spec.data.features: the table lacks {listed(missing)}; add or rename these columns "
                f"(it has {listed(list(found))})"
            )
        twice = [name for name in self.features if found[name] > 1]
        if twice:
            raise DataMismatch(f"spec.data.features: the table has {listed(twice)} more than once; keep one of each")
        return table[list(self.features)]

    def class_numbers(self, labels: Iterable[Any]) -> NDArray[np.int64]:
        """Returns the job's number for each label. It is the same in every silo, whichever classes the silo has.

        Args:
            labels: One label for each example. They are compared as text, so ``1`` and ``1.0`` are ``"1"``.

        Raises:
            UmbelError: A label is not among the classes.
        """
        if not self.classes:
            raise UmbelError("class_numbers: the job declares no classes; list them in spec.data.classes")
        if isinstance(labels, str) or len(getattr(labels, "shape", (0,))) != 1:
            raise TypeError("class_numbers: pass a list or one column of labels, as in class_numbers([label])")
        numbers = {name: number for number, name in enumerate(self.classes)}
        given = labels.tolist() if hasattr(labels, "tolist") else labels
        names = [str(int(it) if _is_whole(it) and str(it) not in numbers else it) for it in given]
        unknown = sorted(set(names) - numbers.keys())
        if unknown:
            raise DataMismatch(
                f"spec.data.classes: the labels {listed(unknown)} are not among the job's classes, "
                f"{listed(self.classes)}; rename them, or drop these examples"
            )
        return np.array([numbers[name] for name in names], np.int64)


NO_NAMES: Final = DataNames()


def divisors_of(means: ArrayLike, deviations: ArrayLike) -> NDArray[np.float64]:
    """Returns what scaling divides each feature by: its standard deviation, or 1 if it is constant."""
    is_constant = np.asarray(deviations) <= np.abs(means) * np.finfo(float).eps
    return np.where(is_constant, 1.0, deviations)


def names_in(settings: Mapping[str, Any]) -> DataNames:
    """Returns the names that are among a job's settings."""
    declared = settings.get(KEY)
    if not declared:
        return NO_NAMES
    return DataNames(
        tuple(declared.get("features", ())), tuple(declared.get("classes", ())), declared.get(PREPARED, "")
    )


def without_result(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a job's settings as they were before its preparation."""
    declared = {kind: names for kind, names in settings.get(KEY, {}).items() if kind != PREPARED}
    return {key: value for key, value in settings.items() if key != KEY} | ({KEY: declared} if declared else {})


def file_metadata(settings: Mapping[str, Any]) -> dict[str, str]:
    """Returns what the file of a model with these settings says about its features, classes and preparation."""
    return {kind: value if kind == PREPARED else json.dumps(value) for kind, value in settings.get(KEY, {}).items()}


def names_of_file(metadata: Mapping[str, str]) -> DataNames:
    """Reads what `file_metadata` has made. Another program may have used these keys for something else."""

    def value(kind: str) -> Any:
        try:
            return json.loads(metadata.get(kind, "null"))
        except ValueError, RecursionError:
            return None

    def read(kind: str) -> tuple[str, ...]:
        names = value(kind)
        return tuple(names) if isinstance(names, list) and all(isinstance(name, str) for name in names) else ()

    prepared = metadata[PREPARED] if isinstance(value(PREPARED), dict) else ""
    return DataNames(read("features") or read(COLUMNS), read("classes"), prepared)


def ranks(names: Sequence[str]) -> list[str]:
    """Returns each name's place in the alphabet, which shows their order and nothing of the names. Ranks stay as they
    are."""
    places = {name: f"#{place:05}" for place, name in enumerate(sorted(set(names)))}
    return [places[name] for name in names]


def _is_whole(label: Any) -> bool:
    return isinstance(label, float | np.floating) and float(label).is_integer()


def is_frame(value: Any) -> bool:
    return hasattr(value, "columns") and len(getattr(value, "shape", ())) == 2 and hasattr(value, "dtypes")


def listed(names: Sequence[Any]) -> str:
    """Returns the first names, as one line of bounded length."""
    first = ", ".join(repr(str(name)[:60]) for name in names[:MOST_LISTED])
    return f"{first} …" if len(names) > MOST_LISTED else first
