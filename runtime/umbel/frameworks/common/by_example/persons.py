"""Groups the rows of a torch dataset into the units that differential privacy protects: examples, or persons."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from torch.utils import data

from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.dp_sgd_refusals import refusal

Persons = Callable[[Any], Any]  # gets a dataset, and returns the person of each of its rows


def group_rows_by_unit(dataset: Any, indices: Sequence[Any], persons: Persons | None) -> Sequence[Sequence[Any]]:
    """Returns the indices of each unit's rows: the persons "a", "b", "a" give [[0, 2], [1]]. Raises Unsupported."""
    if persons is None:
        return _SingleRowUnits(indices)
    names = _persons_of(dataset, persons)
    rows: dict[str, list[Any]] = {}  # by text, since pandas can read one column partly as 17 and partly as "17"
    for index in indices:
        name = names[index].item() if hasattr(names[index], "item") else names[index]  # a tensor hashes by identity
        if not isinstance(name, int | str | bytes) or name in ("", b""):
            raise refusal(refusals.PERSONS, f"an empty value or a {type(name).__name__}")
        text = name.decode(errors="surrogateescape") if isinstance(name, bytes) else str(name)
        rows.setdefault(text, []).append(index)
    return list(rows.values())


def _persons_of(dataset: Any, persons: Persons) -> list[Any]:
    """Returns the person of each row. A `Subset` or `ConcatDataset` lacks the attributes of its dataset, so that one
    is asked instead. Several datasets are not, because each may number its persons in its own way."""
    try:
        returned = persons(dataset)
    except AttributeError as error:
        if isinstance(dataset, data.ConcatDataset) and len(_source_ids(dataset)) == 1:
            returned = [name for part in dataset.datasets for name in _persons_of(part, persons)]
        elif isinstance(dataset, data.Subset):
            parent_persons = _persons_of(dataset.dataset, persons)
            returned = [parent_persons[index] for index in dataset.indices]
        else:
            raise refusal(refusals.NO_ATTRIBUTE, f"a {type(dataset).__name__} ({error})") from error
    if isinstance(returned, Mapping):  # its keys would make each row a person
        raise refusal(refusals.PERSONS, f"a {type(returned).__name__} instead of a list")
    names: list[Any] = returned.tolist() if hasattr(returned, "tolist") else list(returned)
    if len(names) != len(dataset):
        raise refusal(refusals.PERSONS, f"{len(names)} values for {len(dataset)} rows")
    return names


def _source_ids(dataset: Any) -> set[int]:
    """Returns the ids of the datasets that hold the rows."""
    if isinstance(dataset, data.ConcatDataset):
        return {source for part in dataset.datasets for source in _source_ids(part)}
    return _source_ids(dataset.dataset) if isinstance(dataset, data.Subset) else {id(dataset)}


class _SingleRowUnits(Sequence[Sequence[Any]]):
    """A sequence of units with one row each, which needs no list for each of millions of rows."""

    def __init__(self, indices: Sequence[Any]) -> None:
        self._indices = indices

    def __len__(self) -> int:
        return len(self._indices)

    def __getitem__(self, unit: Any) -> Any:
        return [self._indices[unit]]
