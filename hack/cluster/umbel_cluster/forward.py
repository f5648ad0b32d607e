"""Forwards a port of the host's loopback into a cluster's namespace.

python -m umbel_cluster.forward DESCRIPTOR ADDRESS PORT [NAME]    inside; the socket was bound and listens outside
"""

import asyncio
import contextlib
import socket
import sys
import threading


def start(listener: socket.socket, address: str, port: int) -> None:
    """`listener` was bound outside the namespace; connections onwards are made inside it."""
    threading.Thread(target=lambda: asyncio.run(serve(listener, address, port)), name="forward", daemon=True).start()


async def serve(listener: socket.socket, address: str, port: int, name: str = "") -> None:
    """Forwards connections for ever. With the ``name`` of the address, it acts as an HTTPS proxy for that one host."""

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            if name and not await _accept_connect(reader, writer, f"{name}:{port}"):
                return
            onward_reader, onward_writer = await asyncio.open_connection(address, port)
            with contextlib.closing(onward_writer):
                await asyncio.wait(
                    [
                        asyncio.ensure_future(_copy(reader, onward_writer)),
                        asyncio.ensure_future(_copy(onward_reader, writer)),
                    ]
                )

    server = await asyncio.start_server(relay, sock=listener)
    await server.serve_forever()


async def _accept_connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: str) -> bool:
    """Answers the request to a proxy. Returns whether it has asked for a tunnel to ``target``."""
    try:
        request = await reader.readuntil(b"\r\n\r\n")
    except asyncio.IncompleteReadError, asyncio.LimitOverrunError:
        return False
    is_allowed = request.startswith(f"CONNECT {target} ".encode())
    writer.write(b"HTTP/1.1 200 OK\r\n\r\n" if is_allowed else b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
    return is_allowed


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    with contextlib.suppress(OSError):
        writer.write_eof() if writer.can_write_eof() else writer.close()


if __name__ == "__main__":
    asyncio.run(serve(socket.socket(fileno=int(sys.argv[1])), sys.argv[2], int(sys.argv[3]), *sys.argv[4:]))
