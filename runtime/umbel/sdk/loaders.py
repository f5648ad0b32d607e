"""What can be known about a loader of any library, and a loader with a given number of batches."""

import itertools
import math
from collections.abc import Iterable, Iterator, Mapping
from numbers import Real
from typing import Any

IN_ORDER = ("NoneType", "SequentialSampler", "_InfiniteConstantSampler")  # the last is torch's sampler of a stream


class WholeDataset(tuple[Any, ...]):
    """A silo's examples all at once, as (inputs, targets), in place of a loader."""


def is_whole(loader: Any) -> bool:
    """Whether this is no loader but all examples at once, which are read in one step: `WholeDataset`, arrays by name,
    or a DataFrame."""
    return isinstance(loader, WholeDataset | Mapping) or hasattr(loader, "columns")


def is_iterator(loader: Any) -> bool:
    """Whether a loop goes on where the last one has stopped. A loader may have ``__next__`` and yet start again."""
    return isinstance(loader, Iterator) and iter(loader) is loader


def length_of(loader: Iterable[Any]) -> int | None:
    """Returns the loader's length in steps, or None if it is unknown. The ``__len__`` of a DataLoader over a stream
    raises TypeError."""
    if is_whole(loader):
        return 1
    try:
        return len(loader)  # type: ignore[arg-type]
    except TypeError, NotImplementedError:
        return None


class BatchWindow:
    """A run of ``steps`` batches of a loader, from batch ``start`` on. At its end, the loader starts again.

    ``repeats`` is true if an earlier round may have had the same batches.
    """

    def __init__(self, loader: Iterable[Any], steps: int, start: int = 0, repeats: bool = False) -> None:
        self.loader = loader
        self._steps = steps
        self._start = start
        self.repeats = repeats
        self.ran_out = False  # the loader has given fewer batches

    def __len__(self) -> int:
        return self._steps

    def __iter__(self) -> Iterator[Any]:
        return itertools.islice(self._repeated(), self._start, self._start + self._steps)

    def _repeated(self) -> Iterator[Any]:
        empty = False
        while not empty:
            empty = True
            for batch in self.loader:
                empty = False
                yield batch
        self.ran_out = True


def passes_of(loader: Iterable[Any], epochs: float, steps: int | None, round_: int) -> list[Iterable[Any]]:
    """Returns what is read in each epoch of a round. Raises ValueError."""
    if steps is not None:
        if isinstance(steps, bool) or not isinstance(steps, Real) or steps < 1 or steps % 1:
            raise ValueError(f"steps is {steps!r}; it must be a positive integer")
        return [_window(loader, int(steps), round_)]
    if epochs < 0:
        raise ValueError(f"epochs is {epochs:g}; it must be 0 or more")
    passes = [loader] * int(epochs)
    if epochs % 1:
        length = length_of(loader)
        if length is None:
            raise ValueError(f"epochs is {epochs:g}, but the loader has no length; use an integer, or set steps")
        passes.append(_window(loader, math.ceil(round(epochs % 1 * length, 6)), round_))
    return passes


def _window(loader: Iterable[Any], steps: int, round_: int) -> BatchWindow:
    """A loader in a fixed order goes on where the last round ended, or its later batches would never be trained on."""
    if is_whole(loader):
        raise ValueError("`steps` and a fraction of an epoch need batches, not all examples at once; use a loader")
    if round_ <= 1 or not may_be_ordered(loader):
        return BatchWindow(loader, steps)
    length = length_of(loader)
    if length:
        return BatchWindow(loader, steps, (round_ - 1) * steps % length)
    return BatchWindow(loader, steps, repeats=not isinstance(loader, Iterator))


def may_be_ordered(loader: Iterable[Any]) -> bool:
    """Whether each pass may begin with the same batches. Only a DataLoader's sampler shows that it does not."""
    sampler: Any = getattr(loader, "sampler", None)
    kind = type(sampler).__name__
    return kind in IN_ORDER or (kind == "DistributedSampler" and not getattr(sampler, "shuffle", True))
