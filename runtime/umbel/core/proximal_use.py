"""Finds out whether a client's training has looked at the strategy's ``mu``. If not, FedProx is FedAvg for it."""

from collections.abc import Iterator, Mapping
from typing import Any

MU = "mu"


class _Watched(dict[str, float]):
    """The strategy's parameters. Any access that can reveal ``mu`` counts as reading it."""

    read = False

    def __getitem__(self, key: str) -> float:
        self.read |= key == MU
        return super().__getitem__(key)

    def get(self, key: str, default: Any = None) -> Any:
        return self[key] if key in self else default

    def __iter__(self) -> Iterator[str]:  # with it, copies are made through `__getitem__` too
        self.read = True
        return super().__iter__()

    def items(self) -> Any:
        self.read = True
        return super().items()

    def values(self) -> Any:
        self.read = True
        return super().values()


def for_client(parameters: Mapping[str, float]) -> dict[str, float]:
    """Returns a copy for the user's code."""
    return _Watched(parameters) if parameters.get(MU) else dict(parameters)


def is_ignored(parameters: Mapping[str, float]) -> bool:
    """Whether what `for_client` has returned has a ``mu`` that nobody has read."""
    return isinstance(parameters, _Watched) and not parameters.read
