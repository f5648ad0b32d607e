"""Passes bytes between a TCP connection and a WebSocket. Both ends of a tunnel do the same.

Each direction holds only a few frames; then its sender has to wait. A receiver may keep it waiting for minutes, and
would not answer a WebSocket's ping meanwhile. So each end sends empty messages, which need no answer.
"""

import asyncio
import contextlib
from collections.abc import Callable

import aiohttp
from aiohttp import web

FRAME_BYTES = 1 << 18
MESSAGE_BYTES = FRAME_BYTES + 1  # aiohttp refuses a message of this size
KEEP_ALIVE_SECONDS = 15.0  # the shortest usual idle timeout of an ingress is 30 s
SILENT_SECONDS = 90.0  # the other end counts as gone after this time without a message
CLOSE_SECONDS = 5.0
END = "end"  # the only text message: no more bytes follow in this direction

Socket = web.WebSocketResponse | aiohttp.ClientWebSocketResponse
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def carry(socket: Socket, streams: Streams, count: Callable[[int], object] = lambda _: None) -> None:
    """Returns when both directions have ended, or one of the connections is lost. The caller closes both. ``count`` is
    told the size of everything that is passed on."""
    reader, writer = streams
    writer.transport.set_write_buffer_limits(high=0)  # so that closing the connection drops nothing
    received_all = asyncio.Event()

    async def send() -> None:
        while data := await reader.read(FRAME_BYTES):
            await socket.send_bytes(data)
            count(len(data))
        await socket.send_str(END)
        await received_all.wait()

    async def receive() -> None:
        while True:
            message = await socket.receive(SILENT_SECONDS)
            if message.type is aiohttp.WSMsgType.TEXT and message.data == END:
                writer.write_eof()
                received_all.set()
            elif message.type is not aiohttp.WSMsgType.BINARY or (message.data and received_all.is_set()):
                return
            elif message.data:
                writer.write(message.data)
                await writer.drain()
                count(len(message.data))

    async def keep_alive() -> None:
        while True:
            await asyncio.sleep(KEEP_ALIVE_SECONDS)
            await socket.send_bytes(b"")

    tasks = [asyncio.create_task(part()) for part in (send, receive, keep_alive)]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    for task in done:
        with contextlib.suppress(OSError, aiohttp.ClientError):
            task.result()


async def close(socket: Socket) -> None:
    """Closes the WebSocket without waiting long for the other end."""
    with contextlib.suppress(OSError, aiohttp.ClientError):
        async with asyncio.timeout(CLOSE_SECONDS):
            await socket.close()
