"""Sends and receives messages between two ranks: a line of JSON, followed by the parameters of a request as raw
bytes."""

import asyncio
import json
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.errors import UmbelError

LINE_BYTES = 1 << 27  # enough for the layout of a million tensors
BLOCK = 1 << 20
KINDS = frozenset({"hello", "welcome", "ask", "done", "hold", "passed", "go_on", "kill", "end"})

Message = dict[str, Any]
Flat = NDArray[np.uint8]


class ChannelError(UmbelError):
    """The other rank is gone, or sent something invalid."""


def _refuse_buffer(name: str, size: int) -> Flat:
    raise ValueError(f"{size} unexpected bytes of {name}")


async def send(writer: asyncio.StreamWriter, message: Message, buffers: Mapping[str, Flat] | None = None) -> None:
    """Sends a message. Raises ChannelError."""
    given = buffers or {}
    try:
        sizes = [[name, len(buffer)] for name, buffer in given.items()]
        writer.write(json.dumps({**message, "buffers": sizes}).encode() + b"\n")
        for buffer in given.values():
            for start in range(0, len(buffer), BLOCK):
                writer.write(buffer[start : start + BLOCK].tobytes())  # copied, because the buffer may soon change
                await writer.drain()
        await writer.drain()
    except (OSError, RuntimeError) as error:  # RuntimeError: the connection is closed
        raise ChannelError(f"cannot send to the other rank: {error}") from None


async def receive(reader: asyncio.StreamReader, place: Callable[[str, int], Flat] = _refuse_buffer) -> Message:
    """Returns the next message. Its parameters are written to the buffer that ``place`` returns for their name and
    size.

    Raises ChannelError, also at the end of the channel.
    """
    try:
        line = await reader.readuntil(b"\n")
        message = json.loads(line)
        if not isinstance(message, dict) or message.get("kind") not in KINDS:
            raise ChannelError("the other rank sent an invalid message")
        for name, size in message.pop("buffers"):
            flat = place(name, size)
            for start in range(0, size, BLOCK):
                block = await reader.readexactly(min(BLOCK, size - start))
                flat[start : start + len(block)] = np.frombuffer(block, np.uint8)
        return message
    except asyncio.IncompleteReadError:
        raise ChannelError("the other rank disconnected") from None
    except OSError as error:
        raise ChannelError(f"the other rank disconnected: {error}") from None
    except (ValueError, TypeError, KeyError, MemoryError, asyncio.LimitOverrunError) as error:
        raise ChannelError(f"the other rank sent an invalid message: {error}") from None
