"""The proxy through which a plain machine joins the demo leads to the entrance, and nowhere else."""

import asyncio
import contextlib
import socket

import pytest
from umbel_cluster import forward


@pytest.mark.parametrize(("host", "reaches"), [("entrance.test", True), ("other.test", False)])
async def test_only_the_entrance_is_reached(host: str, reaches: bool) -> None:
    def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"the entrance")
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as entrance:
        port = entrance.sockets[0].getsockname()[1]
        listener = socket.create_server(("127.0.0.1", 0))
        proxy = asyncio.create_task(forward.serve(listener, "127.0.0.1", port, "entrance.test"))
        reader, writer = await asyncio.open_connection(*listener.getsockname())
        with contextlib.closing(writer):
            writer.write(f"CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            writer.write_eof()
            answer = await reader.read()
        proxy.cancel()
        await asyncio.wait([proxy])
    assert answer.startswith(b"HTTP/1.1 200" if reaches else b"HTTP/1.1 403")
    assert answer.endswith(b"the entrance") == reaches
