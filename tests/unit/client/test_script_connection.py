"""The connection between a script and its client."""

import socket
import tracemalloc
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import ml_dtypes
import numpy as np
import pytest

from umbel.script.connection import ScriptConnection
from umbel.script.messages import NamedArray

Ends = tuple[ScriptConnection, ScriptConnection]


@pytest.fixture
def ends() -> Iterator[Ends]:
    one, other = socket.socketpair()
    with one, other:
        yield ScriptConnection(one), ScriptConnection(other)


def carry(ends: Ends, message: object) -> Any:
    with ThreadPoolExecutor(1) as thread:
        sent = thread.submit(ends[0].send, message)
        received = ends[1].receive()
        sent.result()
    return received


@pytest.mark.parametrize(
    "array",
    [
        np.arange(6.0).reshape(2, 3),
        np.arange(6.0).reshape(2, 3).T,
        np.arange(6)[::2],
        np.array(2.5, np.float16),
        np.zeros((0, 3)),
        np.array([True, False]),
        np.array([1.5, -2], ml_dtypes.bfloat16),
    ],
)
def test_an_array_arrives_as_it_was(ends: Ends, array: Any) -> None:
    name, received = carry(ends, NamedArray("w", array))
    assert (name, received.dtype, received.shape, received.tolist()) == ("w", array.dtype, array.shape, array.tolist())
    assert not ends[1].has_message()


def test_a_large_array_is_allocated_once(ends: Ends) -> None:
    array = np.arange(4 << 20, dtype=np.float32)
    tracemalloc.start()
    try:
        received = carry(ends, NamedArray("w", array)).array
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert np.array_equal(received, array)
    assert peak < 1.1 * array.nbytes


def test_a_closed_end_is_noticed(ends: Ends) -> None:
    ends[0].close()
    assert ends[1].has_message()
    with pytest.raises(EOFError):
        ends[1].receive()
