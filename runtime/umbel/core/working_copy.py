"""The parameters that the user's code gets, and checks of those that it returns.

Two flat buffers exist as long as the job: the received model, and a working copy. The user's code gets views of the
working copy. In a real silo both are shared with the session's process, which reads the update there. They
are reused in every round, because touching new memory takes longer than the arithmetic. The working copy holds only
tensors of the server's layout. Private parameters are kept in arrays of their own.
"""

import math
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.checks import widened
from umbel.sdk.api import ReturnError, Update
from umbel.sdk.arrays import as_array
from umbel.sdk.errors import NotFiniteError
from umbel.tensors.layout import FLOATS, STATE_DTYPES, Array, Layout, LayoutError, Region, is_float, matches

Flat = NDArray[np.uint8]

BLOCK = 64 * 1024  # values that are checked at once; they fit into the cache


class WorkingCopy:
    """The copy of the model that the user's code may change.

    ``down`` is the model's layout, and ``local`` has patterns for the names of private parameters. ``model`` and
    ``working`` are buffers of that layout, for the received model and for the copy.
    """

    def __init__(self, down: Layout, local: Iterable[str], model: Flat, working: Flat) -> None:
        self.down = down
        self.local = tuple(local)
        self.model = model
        self._working = working
        self._views = down.views(working)
        self.narrowed = ""  # a weight that `take` has got in half precision, although the model has it in a wider type
        self._user_views: dict[str, Array] = {}  # the views that the user's code has got
        self._floats = [(region, region.of(working)) for region in down.regions if region.dtype in FLOATS]

    def parameters(self, private: Mapping[str, Array]) -> dict[str, Array]:
        """Returns a new working copy by name, together with copies of the private parameters. All may be written to."""
        self._working[...] = self.model
        self._user_views = {name: view[...] for name, view in self._views.items()}
        return self._user_views | {name: array.copy() for name, array in private.items()}

    def take(self, update: Update, private: Mapping[str, Array]) -> dict[str, Array]:
        """Puts the shared part of the result of `fit` into the working copy, and returns the private part.

        A private tensor that is not in the result keeps its value from ``private``. Raises ReturnError if a tensor is
        missing, unknown, not finite, or has another shape or kind of dtype.
        """
        if self._copy_if_exact(update.parameters):
            with np.errstate(all="ignore"):
                self._require_finite()
            return dict(private)
        arrays = returned_arrays(update)
        new_private = {name: arrays.pop(name) for name in list(arrays) if matches(name, self.local)}
        # Buffers and integers have no gradient, so they may be left out.
        if update.gradients:
            arrays = {**self._get_untrained_tensors(), **arrays}
        with np.errstate(all="ignore"):  # the user's code may have set that NumPy raises
            try:
                self.down.pack(self._copy_aliased(arrays), self._working)
            except LayoutError as error:
                raise ReturnError(str(error)) from error
            self._require_finite()
            if not (update.gradients or self.narrowed):
                wide = (t.name for t in self.down.tensors if not t.buffer and t.dtype in ("float32", "float64"))
                self.narrowed = next((name for name in wide if arrays[name].dtype.itemsize == 2), "")
            return _merge_private(private, new_private)

    def _copy_if_exact(self, returned: object) -> bool:
        """The fast path, for the user's views or new arrays just like them. Otherwise it only returns False."""
        if type(returned) is not dict or len(returned) != len(self._views):
            return False
        to_copy = []
        for name, view in self._views.items():
            array = returned.get(name)
            if type(array) is not np.ndarray or array.dtype is not view.dtype or array.shape != view.shape:
                return False
            # An array that owns its memory cannot overlap the working copy. An unknown view might.
            if array.base is None:
                to_copy.append((view, array))
            elif array is not self._user_views.get(name):
                return False
        for view, array in to_copy:
            view[...] = array
        return True

    def is_unchanged(self) -> bool:
        """Whether no trained value of the working copy differs from the received model. Of a trained model this reads
        one block."""
        trained = (region for region in self.down.regions if region.trained)
        return all(self._is_equal(slice(region.start, region.stop)) for region in trained)

    def _is_equal(self, byte_range: slice) -> bool:
        received = self.model[byte_range]
        trained = self._working[byte_range]
        starts = range(0, len(received), BLOCK)
        return all(np.array_equal(received[i : i + BLOCK], trained[i : i + BLOCK]) for i in starts)

    def _get_untrained_tensors(self) -> dict[str, Array]:
        views = self.down.views(self.model)
        return {t.name: views[t.name] for t in self.down.tensors if t.buffer or t.dtype not in FLOATS}

    def _copy_aliased(self, arrays: Mapping[str, Array]) -> dict[str, Array]:
        """Copies arrays that are views of another tensor, as after a swap of two. Packing would overwrite them."""
        safe_arrays = dict(arrays)
        for name, array in arrays.items():
            if _is_misplaced(array, self._views.get(name), self._working):
                safe_arrays[name] = array.copy()
        return safe_arrays

    def _require_finite(self) -> None:
        for region, values in self._floats:
            offset = _find_non_finite(region, values)
            if offset is not None:
                name = next(t.name for t in self.down.tensors if t.offset <= offset < t.offset + t.nbytes)
                cause = "the training diverged in this silo, or the data has missing values"
                raise NotFiniteError(f"tensor {name!r} has a NaN or infinite value; {cause}")


def returned_arrays(update: Update) -> dict[str, Array]:
    """Returns the parameters of an update as arrays of NumPy. Raises ReturnError."""
    if not isinstance(update.parameters, Mapping):
        kind = type(update.parameters).__name__
        raise ReturnError(f"umbel.Update got a {kind}; pass the parameters as a dict by name")
    return {name: _to_numpy(name, value) for name, value in dict(update.parameters).items()}


def kept_arrays(state: Mapping[Any, Any], *, copy: bool = True) -> dict[str, Array]:
    """Returns what the user's code has left in ``ctx.state``. Raises ReturnError."""
    convert = np.array if copy else np.asarray
    arrays = {name: convert(_to_numpy(name, value)) for name, value in state.items()}
    for name, array in arrays.items():
        if not isinstance(name, str) or array.dtype.name not in STATE_DTYPES:
            raise ReturnError(f"ctx.state[{name!r}] cannot be saved; use a string as the name, and numbers or an array")
    return arrays


def _to_numpy(name: str, value: Any) -> Array:
    if type(value) is np.ndarray:
        return value
    try:
        return as_array(value)
    except Exception as error:  # an array type of another library may raise anything
        raise ReturnError(f"tensor {name!r} is a {type(value).__name__} that numpy cannot read: {error}") from error


def _is_misplaced(array: Array, target: Array | None, working: Flat) -> bool:
    """Whether ``array`` lies in the working copy, but not at the address of ``target``."""
    if target is not None and array.ctypes.data == target.ctypes.data:
        return False
    return np.may_share_memory(array, working)


def _find_non_finite(region: Region, values: NDArray[Any]) -> int | None:
    """Returns the byte offset of the first value that is not finite, or None.

    The dot product of a block with itself is finite unless a value is not finite or huge. This reads the memory only
    once.
    """
    for start in range(0, len(values), BLOCK):
        block = widened(values[start : start + BLOCK])
        if math.isfinite(block.dot(block)):
            continue
        bad = np.flatnonzero(~np.isfinite(block))
        if len(bad):
            return region.start + (start + int(bad[0])) * values.itemsize
    return None


def _merge_private(private: Mapping[str, Array], returned: Mapping[str, Array]) -> dict[str, Array]:
    surplus = sorted(set(returned) - set(private))
    if surplus:
        raise ReturnError(f"private tensor {surplus[0]!r} was not created by `initial`")
    merged = dict(private)
    for name, array in returned.items():
        if array.shape != private[name].shape:
            raise ReturnError(f"private tensor {name!r} has shape {array.shape}; it was {private[name].shape}")
        if is_float(array.dtype) and not np.isfinite(array).all():
            raise NotFiniteError(
                f"private tensor {name!r} has a NaN or infinite value; the training diverged in this silo"
            )
        merged[name] = array.astype(private[name].dtype)
    return merged
