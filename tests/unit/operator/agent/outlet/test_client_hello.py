"""The outlet reads the name of the server that a client wants from the first message of TLS."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.operator.agent.tls_hello import HELLO, NAME, client_hello

from umbel_operator.agent.outlet.client_hello import Incomplete, server_name


def in_records(data: bytes, size: int) -> bytes:
    """Splits the handshake into records of ``size`` bytes."""
    body = data[5:]
    parts = [body[at : at + size] for at in range(0, len(body), size)]
    return b"".join(b"\x16\x03\x01" + len(part).to_bytes(2, "big") + part for part in parts)


def test_the_servers_name_is_read() -> None:
    assert server_name(HELLO) == NAME
    assert server_name(HELLO + b"more") == NAME
    assert server_name(client_hello("DIGITS.default.umbel.internal")) == NAME
    assert server_name(in_records(HELLO, 50)) == NAME


@pytest.mark.parametrize("whole", [HELLO, in_records(HELLO, 100)])
def test_the_name_is_read_from_partial_data(whole: bytes) -> None:
    for end in range(len(whole)):
        with pytest.raises(Incomplete):
            server_name(whole[:end])


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x00\x00",
        b"\x16\x03\x01\xff\xff",
        b"\x16\x03\x01\x00\x04\x02\x00\x00\x00",
        client_hello(None),
        HELLO[:43] + b"\xff" + HELLO[44:],
    ],
)
def test_other_data_is_refused_at_once(data: bytes) -> None:
    with pytest.raises(ValueError, match=r"."):
        server_name(data)


@given(st.one_of(st.binary(max_size=200), st.tuples(st.integers(0, len(HELLO) - 1), st.integers(0, 255))))
def test_any_data_gives_a_name_or_an_error(garbage: bytes | tuple[int, int]) -> None:
    if isinstance(garbage, tuple):
        at, byte = garbage
        garbage = HELLO[:at] + bytes([byte]) + HELLO[at + 1 :]
    with contextlib.suppress(ValueError, Incomplete):
        assert isinstance(server_name(garbage), str)
