"""Loads a silo's examples once, with the user's ``examples(ctx)``, and counts them."""

import logging
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from umbel.frameworks.common.arguments import takes_positional
from umbel.frameworks.common.splits import splits_of
from umbel.sdk.context import Context
from umbel.sdk.data_names import DataMismatch, DataNames, is_frame
from umbel.sdk.loaders import WholeDataset, is_whole, length_of
from umbel.sdk.reported_metrics import Remark

Loader = Iterable[Any]
ExamplesOf = Callable[..., Any]  # (ctx) or (); returns two loaders, a LightningDataModule or a DatasetDict
Count = Callable[[Any], int] | None  # returns the number of examples in a loader

log = logging.getLogger("umbel.client")

NO_BATCHES: list[Any] = []  # the held-out data of a silo that has none
STREAM_SECONDS = 300.0  # for counting the examples of a dataset without a length

ITERATOR = (
    "`examples` returned an iterator, which is exhausted after one pass; return a list or a loader, or, if the "
    "training batches are infinite, write federate(…, steps=…, num_examples=…)"
)
UNBATCHED = (
    "the %s tf.data.Dataset has no visible batch(), so this silo's weight may be wrong: each element was counted as a "
    "batch; call batch() in `examples`, or write federate(…, num_examples=…), with `len` if each element is one example"
)
REPEATED = (
    "the %s tf.data.Dataset has a repeat(), so this silo's weight may be wrong: each repetition of an example was "
    "counted; remove repeat() and set config.epochs, or write federate(…, num_examples=…)"
)


class Examples:
    """A silo's training and held-out batches. The user's ``examples(ctx)`` is called once in the life of the
    process."""

    def __init__(self, examples: ExamplesOf, applies_hooks: bool = False) -> None:
        self._applies_hooks = applies_hooks  # of a LightningDataModule
        self.declared_count: Count = None
        self.has_steps = False  # a round has a number of steps, so that an endless iterator will do
        self._returned: Any = None
        self._ranks = 1
        self._examples = examples
        self._takes_context = takes_positional(examples)
        self._loaded: tuple[Loader, Loader] | None = None
        self._stream_counts: dict[int, int] = {}  # by id; a stream is read once to be counted

    def train(self, ctx: Context) -> Loader:
        return self._load_once(ctx)[0]

    def test(self, ctx: Context) -> Loader:
        return self._load_once(ctx)[1]

    def as_returned(self, ctx: Context) -> Any:
        """Returns the result of ``examples(ctx)`` itself, such as a data module, for a trainer."""
        self._load_once(ctx)
        return self._returned

    def count(self, batches: Loader) -> int:
        """Returns the number of examples in one of the two loaders."""
        if self.declared_count is None or batches is NO_BATCHES:
            return self._inferred_count(batches)
        return self.declared_count(batches)

    def remarks(self) -> Iterator[Remark]:
        """Yields a notice for each tf.data.Dataset whose inferred count may be wrong. It reads no data.

        The count stays, because nothing tells an example from a batch that was made outside of tf.data.
        """
        tensorflow = sys.modules.get("tensorflow")
        if tensorflow is None or self._loaded is None or self.declared_count is not None:
            return
        for name, dataset in zip(("training", "held-out"), self._loaded, strict=True):
            if hasattr(dataset, "element_spec") and isinstance(dataset, tensorflow.data.Dataset):
                if not (_is_batched(dataset) or _counts_as_one(dataset.element_spec)):
                    yield Remark(f"unbatched {name}", UNBATCHED % name)
                if _is_repeated(dataset):
                    yield Remark(f"repeated {name}", REPEATED % name)

    def _inferred_count(self, batches: Loader) -> int:
        """Counts from lengths and shapes where there are any, and reads the data only as a last resort."""
        # A rank's loader has only its share, but the silo's weight is the whole dataset.
        is_training = self._loaded is not None and batches is self._loaded[0]
        if self._ranks > 1 and is_training:
            sampler = find_distributed_sampler(batches, self._ranks)
            if sampler is not None:
                return len(sampler.dataset)
        # All examples at once, as (inputs, targets); or several loaders, of which the first counts.
        if isinstance(batches, tuple | Mapping) and is_whole(batches):
            parts = list(batches.values() if isinstance(batches, Mapping) else batches)
            return self.count(parts[0]) if _is_loader(parts[0]) else size_of(batches)
        if is_whole(batches) or getattr(batches, "shape", None):
            return size_of(batches)
        known = _known_length(batches)
        if known is not None:
            return known
        if length_of(batches) is not None:
            return sum(size_of(batch) for batch in batches)
        if id(batches) not in self._stream_counts:
            log.info("the dataset has no length, so it is read once to count the examples")
            self._stream_counts[id(batches)] = _count_stream(batches)
        return self._stream_counts[id(batches)]

    def _load_once(self, ctx: Context) -> tuple[Loader, Loader]:
        if self._loaded is None:
            returned = self._examples(ctx) if self._takes_context else self._examples()
            train, test = _unpack_splits(self._splits(returned, ctx), ctx.role)
            train = _mark_if_unbatched(as_declared(train, ctx.data))
            test = _mark_if_unbatched(as_declared(test, ctx.data))
            if length_of(train) == 0 and ctx.role == "Train":
                log.warning("there are no batches to train on; does the loader drop an incomplete last batch?")
            if (_is_iterator(train) and not (self.has_steps and self.declared_count)) or _is_iterator(test):
                raise TypeError(ITERATOR)
            self._returned = returned
            self._loaded = (train, test)
            self._ranks = ctx.world_size
        return self._loaded

    def _splits(self, returned: Any, ctx: Context) -> Any:
        return splits_of(returned, self._applies_hooks, trains=ctx.role == "Train")


def find_distributed_sampler(loader: Loader, ranks: int) -> Any:
    """Returns the DistributedSampler that splits a loader's dataset among so many ranks, or None."""
    torch = sys.modules.get("torch")
    sampler: Any = getattr(getattr(loader, "batch_sampler", None), "sampler", None)
    is_distributed = torch is not None and isinstance(sampler, torch.utils.data.DistributedSampler)
    return sampler if is_distributed and sampler.num_replicas == ranks else None


def _unpack_splits(returned: Any, role: str = "Train") -> tuple[Loader, Loader]:
    """Returns both loaders. A silo without held-out examples may give None for them, and so may a test silo for its
    training examples."""
    parts = list(returned) if isinstance(returned, tuple | list | Iterator) else [returned]
    if role == "Evaluate" and len(parts) == 2 and parts[0] is None:
        return NO_BATCHES, NO_BATCHES if parts[1] is None else parts[1]
    # A common mistake is to return (inputs, targets), which would pass for two splits.
    if len(parts) != 2 or parts[0] is None or _are_columns(parts):
        kinds = ", ".join(type(part).__name__ for part in parts)
        raise TypeError(
            f"`examples` returned ({kinds}); return two values: (training batches, held-out batches or None)"
        )
    return parts[0], NO_BATCHES if parts[1] is None else parts[1]


def _is_iterator(loader: Loader) -> bool:
    try:
        return iter(loader) is loader
    except TypeError:
        kind = type(loader).__name__
        raise TypeError(f"`examples` returned a {kind}, which has no batches; return a loader or a list") from None


def _count_stream(batches: Loader) -> int:
    """Counts the examples of a stream. Raises TypeError if it seems to have no end."""
    counted = 0
    ends_at = time.monotonic() + STREAM_SECONDS
    for batch in batches:
        counted += size_of(batch)
        if time.monotonic() > ends_at:
            raise TypeError(
                f"`examples` returned a dataset that has not ended after {STREAM_SECONDS:.0f} s of reading; implement "
                "`__len__` on the dataset to return its number of examples, or write federate(…, num_examples=…)"
            )
    return counted


def _inputs_of(dataset: Any) -> list[Any]:
    """Returns the datasets from which a tf.data.Dataset was derived. TensorFlow has no public method for this."""
    return list(getattr(dataset, "_inputs", list)())


def _is_batched(dataset: Any) -> bool:
    """Whether each branch of a tf.data pipeline has a `batch`, with no `unbatch` after it."""
    pending = [dataset]
    while pending:
        stage = pending.pop()
        kind = type(stage).__name__
        if not kind.endswith("BatchDataset"):
            if kind.endswith("UnbatchDataset"):
                return False
            inputs = _inputs_of(stage)
            if not inputs:
                return False
            pending += inputs
    return True


def _is_repeated(dataset: Any) -> bool:
    """Whether a tf.data pipeline has a `repeat` after its branches have joined. One branch may repeat a constant."""
    while len(inputs := _inputs_of(dataset)) == 1:
        if type(dataset).__name__.endswith("RepeatDataset"):
            return True
        dataset = inputs[0]
    return False


def _counts_as_one(element_spec: Any) -> bool:
    """Whether `size_of` gives 1 for each element of a tf.data.Dataset."""
    try:
        return size_of(element_spec) == 1
    except TypeError, ValueError, IndexError:  # the shape is not known in advance
        return False


def _is_loader(part: Any) -> bool:
    """Whether this is a loader of batches with a dataset behind it, like torch's."""
    return hasattr(part, "dataset") and hasattr(part, "batch_size")


def _mark_if_unbatched(loader: Loader) -> Loader:
    """Wraps (inputs, targets), or several loaders, so that their items are not taken for batches."""
    parts = loader if isinstance(loader, tuple | list) else ()
    return WholeDataset(parts) if parts and (all(map(_is_loader, parts)) or _are_columns(parts)) else loader


def _are_columns(parts: Sequence[Any]) -> bool:
    """Whether these are columns, such as inputs and targets, rather than batches.

    Columns have the same length, and differ in type or shape: arrays of (100, 8) and (100,) are columns. In a list they
    have to differ in type or number of dimensions, since (32, 17) and (32, 20) may be batches of padded texts. A tuple
    of two like arrays is a pair of columns too, unless they are tensors: `torch.split` returns batches in a tuple.
    """
    lengths = {_column_length(part) for part in parts}
    if len(lengths) != 1 or None in lengths:
        return False
    signatures = set()
    for part in parts:
        shape = getattr(part, "shape", (0,))
        signatures.add((type(part), len(shape) if isinstance(parts, list) else tuple(shape)))
    if len(signatures) > 1:
        return True
    is_pair = isinstance(parts, tuple) and len(parts) == 2
    # An autoencoder has the same tensor twice.
    return is_pair and (parts[0] is parts[1] or not hasattr(parts[0], "requires_grad"))


def _column_length(part: Any) -> int | None:
    """Returns the length of an array or of a list of scalars; None for everything else."""
    if getattr(part, "shape", None):
        return int(part.shape[0])
    return len(part) if isinstance(part, list) and part and _is_scalar(part[0]) else None


def _known_length(batches: Loader) -> int | None:
    """Returns the length of the loader's sampler or dataset, or None if neither has one."""
    rows = getattr(batches, "num_rows", None)
    if isinstance(rows, int):  # a dataset of Hugging Face
        return rows
    torch = sys.modules.get("torch")
    if torch is not None and isinstance(batches, torch.utils.data.Dataset):
        return length_of(batches)
    # In a DataLoader with batch_size=None, each item of the dataset may be a batch.
    if getattr(batches, "batch_sampler", batches) is None:
        return None
    # The length of these two samplers is their number of draws, which need not be that of the examples.
    sampler: Any = getattr(batches, "sampler", None)
    if torch is not None and isinstance(sampler, torch.utils.data.WeightedRandomSampler):
        return int(sampler.weights.count_nonzero())
    if torch is not None and isinstance(sampler, torch.utils.data.RandomSampler):
        return len(sampler.data_source)
    for name in ("sampler", "dataset"):
        source = getattr(batches, name, None)
        if source is not None:
            length = length_of(source)
            if length is not None:
                return length
    return None


def size_of(batch: Any) -> int:
    """Returns the number of examples in a batch: (inputs, targets, …), a mapping of arrays, or one array of inputs.

    A dataset in place of a loader gives single examples. These are told by a scalar, such as the label in (image, 7).
    """
    if _is_scalar(batch):
        return 1
    if isinstance(batch, Mapping):
        columns = list(batch.values())
        # In TensorFlow, the empty shape of a scalar is true too.
        arrays = [column for column in columns if getattr(column, "shape", None) and not _is_scalar(column)]
        if _is_hugging_face_row(batch) or (not arrays and any(map(_is_scalar, columns))):
            return 1
        return _count_rows(next(column for column in arrays or columns if column is not None))
    if isinstance(batch, tuple | list) and batch:
        if isinstance(batch, tuple) and len(batch) > 1 and _is_scalar(batch[1]):
            return 1
        inputs = next((column for column in batch if column is not None and not _is_scalar(column)), None)
        # A list of only scalars, such as texts, is itself the column.
        return len(batch) if inputs is None else _count_rows(inputs)
    return _count_rows(batch)


def _is_hugging_face_row(item: Mapping[Any, Any]) -> bool:
    """Whether this is one example by the names of Hugging Face: one sequence of tokens, one chat, or one label."""
    for name, value in item.items():
        if name in ("label", "labels") and _is_scalar(value):
            return True
        is_sequence = str(name).endswith("input_ids") or name == "messages"
        if is_sequence and length_of(value) and (_is_scalar(value[0]) or isinstance(value[0], Mapping)):
            return True
    return False


def _is_scalar(value: Any) -> bool:
    return bool(np.isscalar(value)) or getattr(value, "shape", None) == ()


def _count_rows(inputs: Any) -> int:
    """Returns the length of the inputs, which may be several arrays or a mapping. A sparse matrix has only a shape."""
    if hasattr(inputs, "batch_sizes"):  # a PackedSequence, whose first time step has all examples
        return int(inputs.batch_sizes[0])
    if isinstance(inputs, tuple | Mapping) and len(inputs):
        return size_of(inputs)
    return int(inputs.shape[0]) if getattr(inputs, "shape", None) else len(inputs)


def as_declared(data: Any, names: DataNames) -> Any:
    """Applies ``spec.data`` to what ``examples(ctx)`` has returned, as far as that data states its own names.

    Returns training or held-out data whose DataFrames have the declared order. Raises DataMismatch.
    """
    if names.classes:
        _check_class_numbers(data, names)
    return _order_columns(data, names) if names.features else data


def _order_columns(data: Any, names: DataNames) -> Any:
    """Puts the feature columns of data frames into the job's order.

    The inputs of a tuple (inputs, targets, …) get only the features. Any other frame may hold its targets too, so its
    other columns follow the features.
    """
    if is_frame(data):
        features = names.select_features(data).columns
        return data[[*features, *(name for name in dict.fromkeys(data.columns) if name not in names.features)]]
    if type(data) not in (tuple, list) or not data:
        return data
    if not is_frame(data[0]):
        # Batches that may each be (inputs, targets). If nothing changes, the user keeps the same list object.
        parts = [_order_columns(part, names) if type(part) in (tuple, list) else part for part in data]
        return data if all(new is old for new, old in zip(parts, data, strict=True)) else type(data)(parts)
    has_targets = any(not is_frame(part) or set(names.features).isdisjoint(part.columns) for part in data[1:])
    if has_targets:
        return type(data)([names.select_features(data[0]), *data[1:]])
    return type(data)(_order_columns(batch, names) for batch in data)


def _check_class_numbers(data: Any, names: DataNames) -> None:
    """Refuses a dataset that has numbered the classes that it found, as torchvision's do, and not as the job does."""
    dataset = data.dataset if hasattr(data, "batch_sampler") else data
    while hasattr(dataset, "indices") and hasattr(dataset, "dataset"):  # a Subset keeps the labels
        dataset = dataset.dataset
    class_to_idx = getattr(dataset, "class_to_idx", None)
    if not isinstance(class_to_idx, Mapping) or getattr(dataset, "target_transform", None) is not None:
        return
    for (name, number), declared in zip(class_to_idx.items(), names.class_numbers(class_to_idx), strict=True):
        if number != declared:
            raise DataMismatch(
                f"spec.data.classes: this silo's dataset maps {name!r} to {number}, but the job maps it to "
                f"{declared}; set dataset.target_transform = ctx.data.class_numbers(dataset.classes).item"
            )
