"""Takes held-out arrays and lists of batches apart into examples, each in the form that the whole had."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

import numpy as np

from umbel.frameworks.common.examples import Loader, size_of
from umbel.frameworks.torch.dp_sgd import refusals
from umbel.frameworks.torch.dp_sgd.refusals import refusal
from umbel.sdk.loaders import is_whole

Example = Callable[[int], Loader]  # returns held-out data that consists of so many copies of one example


def examples_of(held_out: Any) -> Iterator[Example]:
    if is_whole(held_out) or hasattr(held_out, "shape"):
        yield from (partial(copies_of, held_out, size_of(held_out), row) for row in range(size_of(held_out)))
    else:
        for batch in held_out:
            yield from (partial(_list_of, batch, size_of(batch), row) for row in range(size_of(batch)))


def _list_of(batch: Any, rows: int, row: int, count: int) -> Loader:
    """A list may hold examples in place of batches. These have a single value, such as a label."""
    parts = batch.values() if isinstance(batch, Mapping) else batch if isinstance(batch, tuple | list) else [batch]
    is_example = rows == 1 and any(np.isscalar(part) or getattr(part, "shape", None) == () for part in parts)
    return [batch] * count if is_example else [copies_of(batch, rows, row, count)]


def copies_of(part: Any, rows: int, row: int, count: int) -> Any:
    """Returns a batch of copies of one of the ``rows`` rows of a batch. Raises Unsupported."""
    if part is None or np.isscalar(part):
        return part
    if hasattr(part, "shape"):
        if tuple(part.shape[:1]) == (rows,):
            with contextlib.suppress(TypeError):  # TensorFlow's tensors and some sparse formats cannot select rows
                return getattr(part, "iloc", part)[np.full(count, row)]
    elif isinstance(part, Mapping):
        found = {name: copies_of(value, rows, row, count) for name, value in part.items()}
        return found if isinstance(part, dict) else type(part)(found)  # type: ignore[call-arg]
    elif isinstance(part, tuple | list) and not hasattr(part, "batch_sizes"):  # which marks a packed sequence
        if len(part) == rows and all(map(np.isscalar, part)):
            return type(part)([part[row]] * count)
        columns = [copies_of(column, rows, row, count) for column in part]
        return type(part)(*columns) if hasattr(part, "_fields") else type(part)(columns)
    raise refusal(refusals.HELD_OUT, f"a batch with a {type(part).__name__} that has no row for each example")
