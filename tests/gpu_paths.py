"""Lets tests and benchmarks take a GPU's code paths on any machine, and count what they would cost there."""

import contextlib
from collections.abc import Iterator
from typing import Any
from unittest import mock

import torch
from torch.utils._python_dispatch import TorchDispatchMode

from umbel.frameworks.torch import device_memory

GIB = 1 << 30
# Operators that return a value to the host, or whose result has a size that depends on the values.
WAITING = ("_local_scalar_dense", "nonzero", "equal", "allclose", "masked_select", "_unique2", "unique_dim")


def as_on_gpu(memory: int = 16 * GIB) -> Any:
    """Returns a patch under which every device counts as a GPU with so many bytes."""
    return mock.patch.object(device_memory, "total", return_value=memory)


class Costs(TorchDispatchMode):  # type: ignore[misc]
    """Counts launches, which are operators that compute or copy, and waits, which need a value on the host."""

    def __init__(self) -> None:
        super().__init__()
        self.launches = 0
        self.waits = 0

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name = func.overloadpacket.__name__
        has_mask = name == "index" and any(index is not None and index.dtype == torch.bool for index in args[1])
        self.launches += not (func.is_view or "empty" in name or name == "_unsafe_view")
        self.waits += name in WAITING or has_mask
        return func(*args, **(kwargs or {}))


@contextlib.contextmanager
def count_costs() -> Iterator[Costs]:
    """On a CPU, a copy to the host never reaches the dispatcher, so the methods that make one are counted too."""
    costs = Costs()

    def count_calls(method: Any) -> Any:
        def call(*args: Any, **kwargs: Any) -> Any:
            costs.waits += 1
            return method(*args, **kwargs)

        return call

    methods = {name: count_calls(getattr(torch.Tensor, name)) for name in ("cpu", "tolist")}
    with mock.patch.multiple(torch.Tensor, **methods), costs:
        yield costs
