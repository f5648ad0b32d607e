"""Splits held-out arrays and lists of batches into single examples, each in the form that `evaluate` expects."""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

import numpy as np

from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.dp_sgd_refusals import refusal
from umbel.frameworks.common.examples import Loader, size_of
from umbel.sdk.loaders import is_whole

Example = Callable[[int], Loader]  # returns held-out data that consists of so many copies of one example


def split_into_examples(held_out: Any) -> Iterator[Example]:
    if is_whole(held_out) or hasattr(held_out, "shape"):
        yield from (partial(repeat_row, held_out, size_of(held_out), row) for row in range(size_of(held_out)))
    else:
        for batch in held_out:
            yield from (partial(_repeat_in_list, batch, size_of(batch), row) for row in range(size_of(batch)))


def _repeat_in_list(batch: Any, rows: int, row: int, count: int) -> Loader:
    """Returns a list loader with ``count`` copies of one row.

    A list may hold examples in place of batches. These have a scalar, such as a label.
    """
    if isinstance(batch, Mapping):
        columns = list(batch.values())
    else:
        columns = list(batch) if isinstance(batch, tuple | list) else [batch]
    is_example = rows == 1 and any(np.isscalar(column) or getattr(column, "shape", None) == () for column in columns)
    return [batch] * count if is_example else [repeat_row(batch, rows, row, count)]


def repeat_row(batch: Any, rows: int, row: int, count: int) -> Any:
    """Returns ``count`` copies of one row of a batch of ``rows`` rows, in the same containers. Raises Unsupported.

    Two copies of row 1 of {"x": [5, 6, 7], "y": [0, 1, 0]} are {"x": [6, 6], "y": [1, 1]}.
    """
    if batch is None or np.isscalar(batch):
        return batch
    if hasattr(batch, "shape"):
        if tuple(batch.shape[:1]) == (rows,):
            with contextlib.suppress(TypeError):  # TensorFlow's tensors and some sparse formats cannot select rows
                return getattr(batch, "iloc", batch)[np.full(count, row)]
    elif isinstance(batch, Mapping):
        repeated = {name: repeat_row(column, rows, row, count) for name, column in batch.items()}
        return repeated if isinstance(batch, dict) else type(batch)(repeated)  # type: ignore[call-arg]
    elif isinstance(batch, tuple | list) and not hasattr(batch, "batch_sizes"):  # which marks a packed sequence
        if len(batch) == rows and all(map(np.isscalar, batch)):  # one column, such as a list of texts
            return type(batch)([batch[row]] * count)
        columns = [repeat_row(column, rows, row, count) for column in batch]
        is_named_tuple = hasattr(batch, "_fields")
        return type(batch)(*columns) if is_named_tuple else type(batch)(columns)
    raise refusal(refusals.HELD_OUT, f"a batch with a {type(batch).__name__} that does not have one row per example")
