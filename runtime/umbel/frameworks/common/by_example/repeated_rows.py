"""Refuses a dataset that has the same row several times. Each copy would be sampled, clipped and counted by itself."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray
from torch.utils import data

from umbel.frameworks.common import dp_sgd_refusals as refusals

MAX_ROWS = 1 << 40  # of one dataset


def refuse_repeated_rows(dataset: Any, indices: Sequence[Any]) -> None:
    """Checks that `Subset` and `ConcatDataset` do not map several of the indices to the same row.

    Raises:
        Unsupported: A row is repeated.
    """
    if not isinstance(dataset, data.Subset | data.ConcatDataset):
        return
    try:
        row_ids = _row_ids(dataset, {})[np.asarray(indices)]
    except TypeError, ValueError, IndexError:  # the keys of a dataset need not be positions
        return
    max_copies = np.unique(row_ids, return_counts=True)[1].max(initial=0)
    if max_copies > 1:
        raise refusals.refusal(refusals.REPEATED_ROWS, max_copies)


def _row_ids(dataset: Any, source_numbers: dict[int, int]) -> NDArray[np.int64]:
    """Returns an id for each item: row r of the k-th underlying dataset has k · MAX_ROWS + r. ``source_numbers``
    collects each k, by the `id` of its dataset."""
    # A subclass with a `__getitem__` of its own may return anything, so it counts as an underlying dataset.
    getitem = type(dataset).__getitem__
    if getitem is data.Subset.__getitem__:
        return _row_ids(dataset.dataset, source_numbers).take([int(index) for index in dataset.indices])
    if getitem is data.ConcatDataset.__getitem__:
        return np.concatenate([_row_ids(part, source_numbers) for part in dataset.datasets])
    source_number = source_numbers.setdefault(id(dataset), len(source_numbers))
    return np.arange(len(dataset), dtype=np.int64) + MAX_ROWS * source_number
