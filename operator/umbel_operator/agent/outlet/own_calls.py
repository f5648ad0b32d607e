"""Leads the agent's own calls, to the join service and to the API server, through the hub's entrance.

Their HTTP clients know how to use a proxy, so the agent runs one on loopback. Only this process knows its password.
"""

import asyncio
import base64
import contextlib
import hmac
import secrets
from collections.abc import AsyncIterator, Callable

from umbel_operator.tunnel import carry, dial

HEAD_SECONDS = 10.0


@contextlib.asynccontextmanager
async def proxy_to(target: str, entrance: Callable[[], dial.Entrance]) -> AsyncIterator[str]:
    """Yields the URL of a proxy that connects to ``target``, whichever address it is asked for."""
    account = f"agent:{secrets.token_hex(16)}"
    expected = b"Basic " + base64.b64encode(account.encode())
    tasks: set[asyncio.Task[None]] = set()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(_serve((reader, writer), expected, target, entrance))
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        task.add_done_callback(lambda _: writer.close())

    listening = await asyncio.start_server(accept, "127.0.0.1", 0)
    try:
        yield f"http://{account}@127.0.0.1:{listening.sockets[0].getsockname()[1]}"
    finally:
        listening.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _serve(streams: carry.Streams, expected: bytes, target: str, entrance: Callable[[], dial.Entrance]) -> None:
    reader, writer = streams
    try:
        async with asyncio.timeout(HEAD_SECONDS):
            head = await reader.readuntil(b"\r\n\r\n")
    except OSError, EOFError, asyncio.LimitOverrunError:
        return
    headers = {name.lower(): value for name, _, value in (line.partition(b": ") for line in head.split(b"\r\n"))}
    if not hmac.compare_digest(headers.get(b"proxy-authorization", b""), expected):
        writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n")
        return
    try:
        async with dial.dial(entrance(), target) as tunnel:
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await carry.carry(tunnel.socket, streams)
            writer.close()  # at once, because closing a broken tunnel takes seconds
    except dial.TunnelError as error:
        writer.write(f"HTTP/1.1 502 Bad Gateway\r\n{dial.FAULT_HEADER}: {error}\r\nContent-Length: 0\r\n\r\n".encode())
