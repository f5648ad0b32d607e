"""Private parameters of any type and order stay as they are, on disk and on their way to other ranks."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from umbel.client.channel import memory
from umbel.client.storage.tensor_files import read_tensors, write_tensors
from umbel.client.usercode.training_requests import put_state, take_state

ARRAYS = {
    "half": np.array([1.5, -2, 3]).astype("bfloat16"),
    "count": np.array(7),
    "channels last": np.arange(24, dtype=np.float32).reshape(2, 3, 4).transpose(0, 2, 1),
    "empty": np.zeros((0, 2), np.float32),
}


def described(arrays: Mapping[str, Any]) -> dict[str, Any]:
    return {name: (array.dtype, array.shape, array.tolist()) for name, array in arrays.items()}


def test_they_reach_another_rank() -> None:
    with open(memory.create("private"), "rb") as shared:
        received = take_state(shared.fileno(), put_state(shared.fileno(), ARRAYS))
    assert described(received) == described(ARRAYS)


def test_they_survive_a_restart(tmp_path: Path) -> None:
    write_tensors(tmp_path / "private", ARRAYS, {"round": "1"})
    assert described(read_tensors(tmp_path / "private")[0]) == described(ARRAYS)
