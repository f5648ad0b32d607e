"""How a server over HTTPS accepts connections when more callers come than it serves at a time."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from umbel.wire import accepting, pki, tls

from .deployment import PATIENCE

NAME = "trial.default.umbel.internal"


class Greeting(asyncio.Protocol):
    """Sends one byte to every caller: how many came before it."""

    def __init__(self) -> None:
        self.came = 0

    def __call__(self) -> Greeting:
        return self

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        transport.write(bytes([self.came]))
        self.came += 1


@pytest.fixture
async def port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[int]:
    """Yields the port of a server that does one TLS handshake at a time."""
    monkeypatch.setattr(accepting, "AT_A_TIME", 1)
    authority = pki.Authority.create(tmp_path / "ca")
    files = authority.issue(tmp_path / "server", pki.server_id("umbel.local", "default", "trial"), [NAME])
    listening = socket.create_server(("127.0.0.1", 0))
    server = accepting.Accepting(listening, tls.FreshContext(files).context, Greeting())
    yield listening.getsockname()[1]
    await server.stop()


@pytest.fixture
def context(tmp_path: Path, port: int) -> ssl.SSLContext:
    authority = pki.Authority.load(tmp_path / "ca")
    return tls.client_context(authority.issue(tmp_path / "silo", pki.silo_id("umbel.local", "silo-1")))


async def greeted(connection: socket.socket, context: ssl.SSLContext) -> int:
    """Returns how many callers were served before this one."""
    async with asyncio.timeout(PATIENCE):
        reader, writer = await asyncio.open_connection(sock=connection, ssl=context, server_hostname=NAME)
        with contextlib.closing(writer):
            return (await reader.readexactly(1))[0]


def dialled(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port))


async def test_callers_are_served_in_the_order_in_which_they_dialled(port: int, context: ssl.SSLContext) -> None:
    connections = [dialled(port) for _ in range(5)]
    served = await asyncio.gather(*(greeted(connection, context) for connection in reversed(connections)))
    assert served == [4, 3, 2, 1, 0]


async def test_callers_that_say_nothing_keep_others_waiting_for_a_moment_only(
    port: int, context: ssl.SSLContext
) -> None:
    with contextlib.ExitStack() as silent:
        for _ in range(2):
            silent.enter_context(dialled(port))
        assert await greeted(dialled(port), context) == 0
