"""Reads and sets the weights of a script's model in place, so that whatever refers to them goes on working."""

import contextlib
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, MutableMapping, Sequence
from typing import Any

import numpy as np
import xxhash

from umbel.common.contracts import failure_codes
from umbel.script.errors import CodedScriptError, ScriptError
from umbel.script.frozen_check import FrozenCheck, WeightSample
from umbel.script.messages import ModelDescription, ScriptTask
from umbel.sdk.reported_metrics import Remark
from umbel.tensors import frozen
from umbel.tensors.layout import is_float

Named = Iterable[tuple[str, Any]]  # NumPy arrays with their names
Reader = Callable[[str], Any]  # returns the NumPy array of this name


def digest_of(arrays: Named) -> bytes:
    hashed = xxhash.xxh3_128()
    for _, array in arrays:
        hashed.update(np.ascontiguousarray(array).reshape(-1).view(np.uint8).data)
    return hashed.digest()


class Weights(ABC):
    """The tensors of a script's model. ``description`` has their names and shapes at the start of the loop."""

    description: ModelDescription
    model: Any = None  # for an export: the torch module or the Keras model
    processor: Any = None  # for an export: the trainer's tokenizer or processor
    own_names: Collection[str] = ()  # `set` leaves these tensors alone, and `get` returns what `set` was given
    narrowed = ""  # see `Trained`
    _dtypes: Mapping[str, np.dtype[Any]] = {}  # those of the job's model, by name; empty before the first `set`
    _frozen_check: FrozenCheck | None = None  # with send_frozen=False, after `record_frozen`

    @abstractmethod
    def _make_reader(self) -> Reader:
        """Finds the model's current tensors, which takes time with their number."""

    def _make_reader_into(self, targets: Mapping[str, Any]) -> Reader:
        """The reader may write a tensor into the array of its name, and return that."""
        return self._make_reader()

    def _make_reader_after_set(self) -> Reader:
        """The reader may return the arrays that `_set` has just got, instead of copying them back from a GPU."""
        return self._make_reader()

    def _check_on_gpu(self, names: Collection[str]) -> Mapping[str, bytes]:
        """Returns a checksum for those of these tensors that are on a GPU."""
        return {}

    def take_checksum(self) -> bytes | None:
        """Returns a checksum of what `get` would yield, or None if `digest` is as quick.

        Equal checksums mean equal values. The same values may have another one after a move to another device.
        """
        return None

    def _get(self, names: Collection[str]) -> Named:
        read = self._make_reader()
        return ((name, read(name)) for name in names)

    @abstractmethod
    def _set(self, arrays: Named) -> None: ...

    def _probe(self, names: Collection[str]) -> Iterable[tuple[str, WeightSample]]:
        """Only a framework that has frozen weights needs this."""
        raise NotImplementedError

    def take_untrained_checksums(self) -> dict[str, bytes]:
        """Returns a checksum for each parameter of the job's model that is frozen now. Only DP-SGD needs this."""
        raise NotImplementedError

    def record_frozen(self) -> dict[str, str]:
        """Returns the digests of the frozen weights, and remembers them for `check_frozen`. Call it before `set`."""
        digests = {name: frozen.digest(array) for name, array in self.get(self.description.frozen)}
        if digests and not self.description.send_frozen:
            self._frozen_check = FrozenCheck(digests, self._probe, self._get, self._check_on_gpu)
        return digests

    def stop_checking_frozen(self) -> None:
        self._frozen_check = None

    def check_frozen(self, *, all_values: bool = False) -> None:
        """Raises FrozenChanged if the script has changed a weight that ``send_frozen=False`` keeps in the silo.

        Args:
            all_values: Whether to read every value, and not only a sample.
        """
        if self._frozen_check is None or not self._dtypes:
            return
        # A private parameter may change. It is among the loaded tensors, under at least one of its names.
        not_loaded = [names[0] for names in self.description.tied if self._dtypes.keys().isdisjoint(names)]
        self._frozen_check.check(
            [name for name in not_loaded if name in self.description.frozen], all_values=all_values
        )

    def get(self, names: Collection[str] = ()) -> Iterator[tuple[str, Any]]:
        """Yields these tensors, or else those of the job's model. Raises ScriptError if one no longer fits it."""
        return self._read_all(self._make_reader, names)

    def get_into(self, targets: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
        """Like `get`, but a GPU's tensor may be written straight into the array of its name, which is then yielded."""
        return self._read_all(lambda: self._make_reader_into(targets))

    def get_after_set(self) -> Iterator[tuple[str, Any]]:
        """Like `get`, but without a copy from a GPU. The arrays of the last `set` must be unchanged."""
        return self._read_all(self._make_reader_after_set)

    def _read_all(self, make_reader: Callable[[], Reader], names: Collection[str] = ()) -> Iterator[tuple[str, Any]]:
        if not names:
            self.check_frozen()
        read = make_reader()
        for name in names or self._dtypes:
            yield name, self._check_fit(name, read(name))

    def make_reader(self) -> Reader:
        """Returns a function that does the same as `get` for one tensor, until the script goes on."""
        read = self._make_reader()
        return lambda name: self._check_fit(name, read(name))

    def _check_fit(self, name: str, array: Any) -> Any:
        first = self.description.shapes[name]
        if array.shape != first:
            raise CodedScriptError(failure_codes.SHAPE_CHANGED, f"{name!r}, from {first} to {array.shape}")
        dtype = self._dtypes.get(name, array.dtype)
        if is_float(array.dtype) != is_float(dtype):
            remedy = "use one dtype from the start, for example 0.0 instead of 0"
            raise ScriptError(f"{name!r} is {array.dtype}, but {dtype} in the job's model; {remedy}")
        loses_precision = is_float(dtype) and array.itemsize == 2 and dtype.itemsize > 2
        if loses_precision and name not in self.description.buffers:
            self.narrowed = self.narrowed or name
        return array

    def set(self, arrays: Named) -> None:
        """Writes the job's model into the tensors, and remembers its names and dtypes."""
        dtypes: dict[str, np.dtype[Any]] = {}

        # The arrays arrive one at a time, and a list of them would be a second copy of the model.
        def record_dtypes() -> Named:
            for name, array in arrays:
                dtypes[name] = array.dtype
                yield name, array

        self._set(record_dtypes())
        self._dtypes = dict(sorted(dtypes.items()))

    def resize(self, shapes: Mapping[str, tuple[int, ...]]) -> None:  # noqa: B027  # only torch's can be resized
        """Gives these tensors other shapes and arbitrary values, for an export."""

    def keep_own_values(self, local_parameters: Sequence[str]) -> None:  # noqa: B027  # only torch has such tensors
        """Chooses `own_names`. Call it before the first `set`."""

    def compare_own_values(self) -> Collection[Remark]:
        """Returns a notice if `set` was given a checkpoint with other values for `own_names`."""
        return ()

    def find_plain_buffers(self) -> Collection[str]:
        """Returns the names of the buffers, except for the running statistics of normalization layers."""
        return ()

    def find_possible_constants(self) -> Collection[str]:
        """Returns the names of the other tensors that are sent, and that the training may never change."""
        return self.description.sent_frozen

    def check_optimizers(self, objects: Iterable[Any]) -> None:  # noqa: B027  # only torch's can be read
        """Checks that the optimizers among these objects train only tensors of the model.

        Raises:
            WrongResult: An optimizer trains a tensor that the model lacks.
        """

    def watch(self, task: ScriptTask, correction: Named, until: contextlib.ExitStack) -> None:
        """Hooks into the optimizers until ``until`` is closed. The hooks count the steps, and apply the strategy's
        additions to the gradients: the proximal term, and ``correction``."""
        raise ScriptError(f"{task.strategy} needs a torch module; use another strategy, or `federate`")

    def get_watched_steps(self) -> tuple[int, Sequence[str], Collection[Remark]]:
        """Returns the steps since `watch`, the names of the tensors that have got the additions, and any notices."""
        raise NotImplementedError


class TreeWeights(Weights):
    """A dict of NumPy arrays or of JAX pytrees. The script reads its entries in each epoch."""

    def __init__(self, tree: MutableMapping[str, Any]) -> None:
        self._tree = tree
        shapes = {name: np.shape(leaf) for name, leaf in self._flatten().items()}
        self.description = ModelDescription(shapes, [[name] for name in shapes])

    def find_possible_constants(self) -> Collection[str]:
        return self.description.shapes

    def _flatten(self) -> dict[str, Any]:
        """Returns the leaves by their paths, such as "dense.kernel"."""
        jax = sys.modules.get("jax")
        if jax:
            paths = jax.tree.leaves_with_path(dict(self._tree))
            return {jax.tree_util.keystr(path, simple=True, separator="."): leaf for path, leaf in paths}
        nested = [name for name, value in self._tree.items() if isinstance(value, Mapping | list | tuple)]
        if nested:
            raise ScriptError(
                f"the model's {nested[0]!r} is not an array; pass a flat dict of NumPy arrays to `rounds`"
            )
        return dict(self._tree)

    def _make_reader(self) -> Reader:
        leaves = self._flatten()
        changed = leaves.keys() ^ self.description.shapes.keys()
        if changed:
            raise ScriptError(f"the model has gained or lost {min(changed)!r}; create all its arrays before `rounds`")
        return lambda name: np.asarray(leaves[name])

    def _set(self, arrays: Named) -> None:
        leaves = self._flatten()
        jax = sys.modules.get("jax")
        for name, array in arrays:
            leaf = leaves[name]
            if isinstance(leaf, np.ndarray) and leaf.flags.writeable:
                leaf[...] = array
            elif jax and isinstance(leaf, jax.Array):
                leaves[name] = jax.device_put(array.astype(leaf.dtype), leaf.sharding)
            else:
                leaves[name] = array.astype(np.asarray(leaf).dtype)[()]  # [()] turns a 0-d array into a scalar
        # JAX arrays and scalars are immutable, so their replacements go into the script's own dict.
        if jax:
            self._tree.update(jax.tree.structure(dict(self._tree)).unflatten(list(leaves.values())))
        else:
            self._tree.update(leaves)
