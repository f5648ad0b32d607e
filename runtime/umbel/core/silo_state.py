"""Everything that a silo keeps from round to round: arrays by name, which advance together or not at all.

Private parameters have their own names. The other parts have a prefix. A state is never changed in place.
"""

import json
import math
from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.sdk import adapter_state

State = Mapping[str, NDArray[Any]]

RESERVED = "umbel/"
USER = "umbel/user/"  # ctx.state
ALGORITHM = "umbel/algorithm/"  # control variates, a personal model
PERSONAL = "umbel/personal/"  # the buffers of a personal model
ADAPTER = USER + adapter_state.PREFIX  # what an adapter carries over the rounds, such as an optimizer's momentum
PERSONAL_ADAPTER = "umbel/personal-adapter/"  # the same for the training of a personal model
RESIDUAL = "umbel/residual/"  # what a codec has left out


def private(state: State) -> dict[str, NDArray[Any]]:
    """Returns the private parameters: the tensors of the model that never leave the silo."""
    return {name: array for name, array in state.items() if not name.startswith(RESERVED)}


def part(state: State, prefix: str, *, copy: bool = True) -> dict[str, NDArray[Any]]:
    """Returns the arrays with this prefix, by their names without it."""
    arrays = {name.removeprefix(prefix): array for name, array in state.items() if name.startswith(prefix)}
    return {name: array.copy() for name, array in arrays.items()} if copy else arrays


def with_part(state: State, prefix: str, arrays: State) -> State:
    """Returns a new state in which ``arrays`` replace everything with this prefix."""
    others = {name: array for name, array in state.items() if not name.startswith(prefix)}
    return others | {prefix + name: array for name, array in arrays.items()}


def to_bytes(state: State) -> bytes:
    """A line of JSON describes the arrays, and their values follow. safetensors reads bfloat16 only from files."""
    header = json.dumps([(name, array.dtype.name, array.shape) for name, array in state.items()])
    return b"".join([header.encode(), b"\n", *(array.tobytes() for array in state.values())])


def from_bytes(data: bytes) -> State:
    arrays = {}
    offset = data.index(b"\n") + 1
    for name, dtype, shape in json.loads(data[:offset]):
        arrays[name] = np.frombuffer(data, dtype, math.prod(shape), offset).reshape(shape).copy()
        offset += arrays[name].nbytes
    return arrays
