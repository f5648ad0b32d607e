"""Rank 0 announces one port, whichever of its addresses the other ranks dial."""

import asyncio
import socket
from typing import Any

import pytest
from needs import linux_only

from umbel.client.ranks import rendezvous


@linux_only
async def test_every_address_of_the_host_has_the_same_port(monkeypatch: pytest.MonkeyPatch) -> None:
    """The resolver is replaced, since no name has two loopback addresses on every machine."""
    hosts, resolve = ("127.0.0.1", "127.0.0.2"), socket.getaddrinfo

    def both(name: str, *more: Any) -> list[Any]:
        return [found for host in hosts for found in resolve(host, *more)]

    async def welcome(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"rank 0")
        await rendezvous.close(writer)

    monkeypatch.setattr(socket, "getaddrinfo", both)
    async with await rendezvous.listen(welcome, "node", None) as server:
        (port,) = {listening.getsockname()[1] for listening in server.sockets}
        for host in hosts:
            reader, writer = await asyncio.open_connection(host, port)
            assert await reader.read() == b"rank 0"
            await rendezvous.close(writer)
