"""The result of `umbel.script.steps` in a job."""

from collections.abc import Iterator
from typing import Any


class EpochBatches[T](Iterator[T]):
    """An iterator over one epoch, with the length and the attributes of its loader, as outside a job."""

    def __init__(self, batches: Iterator[T], loader: Any) -> None:
        self._batches = batches
        self._loader = loader

    def __next__(self) -> T:
        return next(self._batches)

    def __len__(self) -> int:
        return len(self._loader)

    def __bool__(self) -> bool:
        return True  # `len` raises for a DataLoader over a stream

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._loader, name)
