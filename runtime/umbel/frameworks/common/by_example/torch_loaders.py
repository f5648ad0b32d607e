"""Splits torch's held-out loaders and datasets into examples, for `evaluate_per_example`."""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any

from torch.utils import data

from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.by_example.copies import Example, repeat_row, split_into_examples
from umbel.frameworks.common.by_example.persons import Persons, group_rows_by_unit
from umbel.frameworks.common.by_example.repeated_rows import refuse_repeated_rows
from umbel.frameworks.common.dp_sgd_refusals import refusal


def held_out_units(held_out: Any, persons: Persons | None) -> Iterator[list[Example]]:
    """Yields the examples of each protected unit. Raises Unsupported."""
    if persons is None:
        yield from ([example] for example in _split_held_out(held_out))
        return
    if not isinstance(held_out, data.DataLoader) or isinstance(held_out.dataset, data.IterableDataset):
        raise refusal(refusals.HELD_OUT, f"the persons of a {type(held_out).__name__}")
    for rows in group_rows_by_unit(held_out.dataset, _distinct_indices(held_out), persons):
        yield [partial(_loader_of_copies, held_out, held_out.dataset[index]) for index in rows]


def _split_held_out(held_out: Any) -> Iterator[Example]:
    if isinstance(held_out, data.DataLoader) and held_out.batch_sampler is not None:
        dataset = held_out.dataset
        is_stream = isinstance(dataset, data.IterableDataset)
        indices = [] if is_stream else _distinct_indices(held_out)
        refuse_repeated_rows(dataset, indices)
        for item in dataset if is_stream else (dataset[index] for index in indices):
            yield partial(_loader_of_copies, held_out, item)
    elif isinstance(held_out, data.Dataset) and not isinstance(held_out, data.IterableDataset):
        refuse_repeated_rows(held_out, range(len(held_out)))
        for index in range(len(held_out)):
            yield partial(_dataset_of_copies, held_out, index)
    else:
        yield from split_into_examples(held_out)


def _distinct_indices(loader: Any) -> list[Any]:
    """Returns each example once, also if the loader draws with replacement or drops its last batch."""
    if type(loader.batch_sampler) is not data.BatchSampler:
        return _deduplicate(index for batch in loader.batch_sampler for index in batch)
    sampler = loader.batch_sampler.sampler
    if isinstance(sampler, data.WeightedRandomSampler):
        return [int(index) for index in sampler.weights.nonzero()]
    if isinstance(sampler, data.RandomSampler):
        return list(range(len(sampler.data_source)))
    return _deduplicate(sampler)


def _deduplicate(indices: Iterable[Any]) -> list[Any]:
    """Compares indices by their values, since a tensor hashes by identity."""
    return list(dict.fromkeys(index.item() if hasattr(index, "item") else index for index in indices))


class _Repeated(data.Dataset):  # type: ignore[misc]
    """A dataset of copies of one item. It has the other attributes of the original, such as the names of classes."""

    def __init__(self, original: Any, item: Any, count: int) -> None:
        self._original = original
        self._items = [item] * count

    def __len__(self) -> int:
        return len(self._items)

    def __getitem__(self, index: int) -> Any:
        return self._items[index]

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._original, name)


def _loader_of_copies(loader: Any, item: Any, count: int) -> Any:
    return data.DataLoader(_Repeated(loader.dataset, item, count), count, collate_fn=loader.collate_fn)


def _dataset_of_copies(dataset: Any, index: int, count: int) -> Any:
    if type(dataset) is data.TensorDataset:
        return data.TensorDataset(*repeat_row(dataset.tensors, len(dataset), index, count))
    return _Repeated(dataset, dataset[index], count)
