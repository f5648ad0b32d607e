"""Describes a model as one flat little-endian buffer: which bytes belong to which tensor.

The server fixes the layout once. Models and updates then travel as raw bytes. Tensors are ordered by item size, largest
first, then by dtype, then parameters before buffers. So every tensor is aligned, and all tensors of one dtype and kind
form one contiguous `Region`. Arithmetic runs over regions, so its speed does not depend on the number of tensors.
"""

import fnmatch
import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

import ml_dtypes  # noqa: F401  (makes numpy know bfloat16)
import numpy as np
from numpy.typing import DTypeLike, NDArray

from umbel.errors import UmbelError

FRAME_BYTES = 2 * 1024 * 1024  # data per frame; larger frames are no faster and occupy memory longer
HALVES = ("float16", "bfloat16")
FLOATS = ("float32", "float64", *HALVES)
INTEGERS = ("int8", "int16", "int32", "int64", "uint8", "uint16", "uint32", "bool")
DTYPES = FLOATS + INTEGERS
STATE_DTYPES = (*DTYPES, "uint64")  # of arrays that are stored and never sent

FILE_METADATA = {"format": "pt"}  # in every model file: transformers needs it, others ignore it
SETTINGS = "umbel.settings"  # the key of `Layout.settings` in a file's metadata
WRAPPERS = re.compile(r"(?<![^.])(_orig_mod|module)\.")  # parts that torch's wrappers add to names

ALWAYS_COPY_BYTES = 16 * 1024  # up to here, copying is faster than checking whether a copy is needed

Array = NDArray[np.generic]
TensorSpec = tuple[str, str, tuple[int, ...], bool]  # name, dtype, shape, and whether it is a buffer
Allocate = Callable[[int], NDArray[np.uint8]]  # returns so many zero bytes, aligned to 8


class LayoutError(UmbelError, ValueError):
    """The error for tensors that cannot form a model, and for arrays that do not fit the layout."""


@dataclass(frozen=True, slots=True)
class Tensor:
    """One named array in a layout.

    Attributes:
        offset: The start of the array, in bytes.
        buffer: Whether the tensor is untrained state, such as BatchNorm statistics or a counter.
    """

    name: str
    dtype: str
    shape: tuple[int, ...]
    offset: int
    buffer: bool = False

    @property
    def count(self) -> int:
        return math.prod(self.shape)

    @property
    def nbytes(self) -> int:
        return self.count * np.dtype(self.dtype).itemsize


@dataclass(frozen=True, slots=True)
class Region:
    """A run of ``count`` neighboring values of one dtype and kind, starting at byte ``start``."""

    dtype: str
    buffer: bool
    start: int
    count: int

    @property
    def stop(self) -> int:
        return self.start + self.count * np.dtype(self.dtype).itemsize

    @property
    def trained(self) -> bool:
        """Whether the update rule applies. Buffers and integers are only averaged."""
        return not self.buffer and self.dtype in FLOATS

    def of(self, buffer: NDArray[np.uint8]) -> Array:
        """Returns the region's values in a flat buffer, or in one in each row, as a view."""
        return buffer[..., self.start : self.stop].view(self.dtype)

    def of_rows(self, buffers: NDArray[np.uint8]) -> Array:
        """Returns the region's values in several flat buffers, as a view with one row for each."""
        return buffers[:, self.start : self.stop].view(self.dtype)


@dataclass(frozen=True)
class Layout:
    """The names, dtypes, shapes and offsets of a model's tensors in one flat buffer.

    Attributes:
        frozen: The (name, digest) of each untrained weight. These weights are not sent: each silo creates them itself.
        settings: The settings with which the model was built, as JSON. They only go into the model's files.
    """

    tensors: tuple[Tensor, ...]
    frozen: tuple[tuple[str, str], ...] = ()
    settings: str = field(default="", compare=False)

    @classmethod
    def build(cls, specs: Iterable[TensorSpec]) -> Layout:
        """Makes a layout from (name, dtype, shape, buffer) in any order.

        Raises LayoutError for a duplicate name, an empty set or a dtype outside `DTYPES`.
        """
        specs = list(specs)
        if not specs:
            raise LayoutError("the model has no tensors")
        names = [name for name, *_ in specs]
        if len(set(names)) < len(names):
            duplicate = min(name for name, count in Counter(names).items() if count > 1)
            raise LayoutError(f"tensor name used twice: {duplicate!r}")
        for name, dtype, _, _ in specs:
            if dtype not in DTYPES:
                raise LayoutError(f"tensor {name!r} is {dtype}; use one of {', '.join(DTYPES)}")
        tensors = []
        offset = 0
        for name, dtype, shape, buffer in sorted(specs, key=_storage_order):
            tensors.append(Tensor(name, dtype, tuple(int(n) for n in shape), offset, buffer))
            offset = tensors[-1].offset + tensors[-1].nbytes
        return cls(tuple(tensors))

    @classmethod
    def of(cls, arrays: Mapping[str, Array], buffers: Iterable[str] = ()) -> Layout:
        marked = frozenset(buffers)
        return cls.build((n, a.dtype.name, a.shape, n in marked) for n, a in arrays.items())

    def with_frozen(self, frozen: Mapping[str, str]) -> Layout:
        """Returns this layout with the digests of frozen weights, by name."""
        return replace(self, frozen=tuple(sorted(frozen.items())))

    @property
    def half_precision(self) -> bool:
        return any(t.dtype in HALVES for t in self.tensors)

    def update_layout(self) -> Layout:
        """Returns the layout of an update: the same tensors, but integers are int64, since a difference may be
        negative."""
        return Layout.build(
            (t.name, t.dtype if t.dtype in FLOATS else "int64", t.shape, t.buffer) for t in self.tensors
        )

    def without(self, patterns: Iterable[str]) -> Layout:
        """Returns the layout without the tensors whose names match one of the shell-style ``patterns``."""
        keep = [t for t in self.tensors if not matches(t.name, patterns)]
        return Layout.build((t.name, t.dtype, t.shape, t.buffer) for t in keep)

    @cached_property
    def nbytes(self) -> int:
        return self.tensors[-1].offset + self.tensors[-1].nbytes

    @cached_property
    def regions(self) -> tuple[Region, ...]:
        regions: list[Region] = []
        for tensor in self.tensors:
            last = regions[-1] if regions else None
            if last and (last.dtype, last.buffer) == (tensor.dtype, tensor.buffer):
                regions[-1] = Region(last.dtype, last.buffer, last.start, last.count + tensor.count)
            else:
                regions.append(Region(tensor.dtype, tensor.buffer, tensor.offset, tensor.count))
        return tuple(region for region in regions if region.count)

    def empty(self) -> NDArray[np.uint8]:
        """Returns a zeroed buffer of this layout, aligned to 8 bytes."""
        words = np.zeros((self.nbytes + 7) // 8, dtype=np.uint64)
        return words.view(np.uint8)[: self.nbytes]

    def rows(self, count: int) -> NDArray[np.uint8]:
        """Returns several buffers of this layout, one in each row, aligned to 8 bytes. They hold any values."""
        words = np.empty((count, (self.nbytes + 7) // 8), dtype=np.uint64)
        return words.view(np.uint8)[:, : self.nbytes]

    def views(self, buffer: NDArray[np.uint8]) -> dict[str, Array]:
        """Returns the tensors of a flat buffer by name, as views."""
        return dict(zip(self._locations, self._make_views(buffer), strict=True))

    def pack(self, arrays: Mapping[str, Array], into: NDArray[np.uint8]) -> None:
        """Copies ``arrays`` into a flat buffer. An array that already is the buffer's own view is not copied.

        Raises LayoutError for a missing or surplus name, another shape, or values that are not numbers. A tensor of
        integers takes no others.
        """
        if arrays.keys() != self._locations.keys():
            missing = [name for name in self._locations if name not in arrays]
            if missing:
                surplus = sorted(arrays.keys() - self._locations.keys())
                beside = f"; {surplus[0]!r} is present, but is not in the model" if surplus else ""
                raise LayoutError(f"tensor {missing[0]!r} is missing{beside}")
            raise LayoutError(f"tensor {min(arrays.keys() - self._locations.keys())!r} is not in the model")
        for t, view in zip(self.tensors, self._make_views(into), strict=True):
            array = np.asarray(arrays[t.name])
            if array.shape != t.shape:
                raise LayoutError(f"tensor {t.name!r} has shape {array.shape}; the model's is {t.shape}")
            if array.dtype != view.dtype:
                # Integers fit any tensor, but floats only a tensor of floats.
                if array.dtype.kind not in "iub" and not (is_float(array.dtype) and is_float(view.dtype)):
                    raise LayoutError(f"tensor {t.name!r} is {array.dtype}; the model's is {t.dtype}")
                np.copyto(view, array, casting="unsafe")
            elif array.nbytes <= ALWAYS_COPY_BYTES or not _is_same_memory(array, view):
                view[...] = array

    def _make_views(self, buffer: NDArray[np.uint8]) -> Iterator[Array]:
        for span, dtype, shape in self._locations.values():
            yield buffer[span].view(dtype).reshape(shape)

    @cached_property
    def _locations(self) -> dict[str, tuple[slice, np.dtype[np.generic], tuple[int, ...]]]:
        """For each tensor, its bytes in the buffer, its dtype and its shape."""
        return {t.name: (slice(t.offset, t.offset + t.nbytes), np.dtype(t.dtype), t.shape) for t in self.tensors}


def _is_same_memory(array: Array, view: Array) -> bool:
    """Returns whether the array is the view's memory, in the same order.

    A transposed view begins at the same address, but has another order.
    """
    return array.ctypes.data == view.ctypes.data and array.flags.c_contiguous


def _storage_order(spec: TensorSpec) -> tuple[int, str, bool]:
    """Returns a sort key that puts the widest dtypes first, so that every tensor is aligned without padding."""
    _, dtype, _, is_buffer = spec
    return -np.dtype(dtype).itemsize, dtype, is_buffer


def is_float(dtype: DTypeLike) -> bool:
    """Whether a dtype is a floating-point type. numpy itself does not count bfloat16 as one."""
    dtype = np.dtype(dtype)
    return dtype.kind == "f" or dtype.name == "bfloat16"


def matches(name: str, patterns: Iterable[str]) -> bool:
    """Whether a tensor's name matches one of the shell-style patterns (``head.*``), case-sensitively.

    The name of a tensor in a compiled or parallel torch module has an ``_orig_mod.`` or ``module.`` that the layout
    leaves out. A pattern with such a part matches all the same, so that the tensor stays in the silo.
    """
    return any(fnmatch.fnmatchcase(name, p) or fnmatch.fnmatchcase(name, WRAPPERS.sub("", p)) for p in patterns)
