"""Reads the result of a job for the `load` of each adapter, and checks that it fits the user's model."""

import json
import os
import warnings
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

import numpy as np
from safetensors import SafetensorError, safe_open

from umbel.errors import UmbelError
from umbel.sdk.data_names import DataNames, names_of_file
from umbel.tensors.file_format import arrays_in
from umbel.tensors.frozen import digest
from umbel.tensors.layout import SETTINGS, Array

PRECISIONS = ("float32", "bfloat16", "float16")  # in which the same base model is commonly loaded


class ModelFileError(UmbelError, ValueError):
    """The error for a model's file that cannot be read, or that does not fit the model."""


def read_names(path: str | os.PathLike[str]) -> DataNames:
    """Returns the features and classes of the job that made a model, and its preparation. It reads no tensor.

    Args:
        path: The ``model.safetensors`` that a job has written.

    Raises:
        UmbelError: The file cannot be read.

    Example:
        >>> job = umbel.Job("client:app", rounds=1, data={"classes": ["ash", "beech"]})
        >>> umbel.read_names(umbel.simulate(job, quiet=True).path / "model.safetensors").classes
        ('ash', 'beech')
    """
    try:
        with safe_open(os.fspath(path), framework="numpy") as file:
            return names_of_file(file.metadata() or {})
    except (OSError, SafetensorError) as error:
        raise _unreadable(path, error) from error


def _unreadable(path: str | os.PathLike[str], error: Exception) -> ModelFileError:
    return ModelFileError(f"{path}: cannot be read ({error}); specify a job's model.safetensors")


class Unloaded(NamedTuple):
    """A tensor of the user's model that is not in the file. ``read`` returns its values, which may be on a GPU."""

    name: str
    read: Callable[[], Array]
    is_trained: bool


def has_digest(array: Array, expected: str) -> bool:
    """Whether these are the values of a frozen weight, also if the training has held them in another precision."""
    if digest(array) == expected:
        return True
    with np.errstate(over="ignore"):
        others = (array.astype(dtype) for dtype in PRECISIONS if dtype != array.dtype.name)
        return array.dtype.name in PRECISIONS and any(digest(other) == expected for other in others)


class ModelFile:
    """A job's ``model.safetensors``. The constructor raises ModelFileError.

    Args:
        mapped: Whether the arrays are views of the file, and not read into memory.

    Attributes:
        arrays: The file's tensors by name.
        frozen: The digests of the frozen weights, whose values are not in the file.
        settings: Those with which the model was built, as JSON; empty if the file has none.
        names: The model's features and classes, as far as the file has them.
    """

    def __init__(self, path: str | os.PathLike[str], *, mapped: bool = False) -> None:
        self.path = path
        try:
            with safe_open(os.fspath(path), framework="numpy") as file:
                names = file.keys()
                self.metadata: dict[str, str] = file.metadata() or {}
                self.arrays: dict[str, Array] = (
                    arrays_in(Path(path), "c") if mapped else {name: file.get_tensor(name) for name in names}
                )
            self.frozen: dict[str, str] = dict(json.loads(self.metadata.get("frozen", "{}")))
            self.settings = self.metadata.get(SETTINGS, "")
            dict(json.loads(self.settings or "{}"))  # raises if they are damaged
        except (OSError, SafetensorError, KeyError, TypeError, ValueError) as error:
            raise _unreadable(path, error) from error
        if not self.arrays:
            raise ModelFileError(f"{path}: has no tensors; specify a job's model.safetensors")
        self.names = names_of_file(self.metadata)

    def check(self, shapes: Mapping[str, tuple[int, ...]], remedy: str) -> None:
        """Checks that a model with these ``shapes`` has a place for each tensor of the file.

        Raises:
            ModelFileError: The model lacks a tensor, or has it in another shape.
        """
        unknown = [name for name in self.arrays if name not in shapes]
        if unknown:
            count = f"{len(unknown)} of its {len(self.arrays)}"
            example = next(iter(shapes), "")
            raise ModelFileError(
                f"{self.path}: the model lacks {count} tensors, such as {unknown[0]!r} (it has {example!r}); {remedy}"
            )
        for name, array in self.arrays.items():
            if array.shape != shapes[name]:
                raise ModelFileError(
                    f"{self.path}: {name!r} has shape {array.shape}, but {shapes[name]} in the model; {remedy}"
                )

    def warn_of(self, unloaded: Iterable[Unloaded]) -> None:
        """Warns of the first tensor that does not have its values of the training."""
        for name, read, is_trained in unloaded:
            if name in self.frozen and not has_digest(read(), self.frozen[name]):
                rounded = f", if only by rounding to {read().dtype.name}" if read().itemsize == 2 else ""
                remedy = "load the same base model in the dtype used for training, or let `umbel export` build it"
                doubt = f"the frozen {name!r} has other values than during training{rounded}; {remedy}"
            elif name not in self.frozen and is_trained:
                doubt = f"has no {name!r}, which keeps its value; a private tensor is only in the silo's own file"
            else:
                continue
            warnings.warn(f"{self.path}: {doubt}", stacklevel=3)
            return
