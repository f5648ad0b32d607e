"""Encodes and decodes an update as the body of one HTTP request.

    length of the header (varint) · UpdateHeader · data from ``offset`` on · XXH3-128 of all data · 32 KiB of zeros

The length of every part is known beforehand, so the body's length is too, and a body that ends early is noticed.
"""

import asyncio
from collections.abc import AsyncIterator, Callable

import xxhash
from google.protobuf.message import DecodeError

from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Bytes

DIGEST_BYTES = 16
TAIL_BYTES = DIGEST_BYTES + len(frames.PADDING)
PIECE_BYTES = 256 * 1024  # given to a connection at a time


def encoded(header: pb.UpdateHeader) -> bytes:
    body = header.SerializeToString()
    return frames.varint(len(body)) + body


def length_of(header: pb.UpdateHeader) -> int:
    """Returns the length of the whole body in bytes."""
    return len(encoded(header)) + header.length - header.offset + TAIL_BYTES


async def body(header: pb.UpdateHeader, data: AsyncIterator[Bytes]) -> AsyncIterator[Bytes]:
    """Yields the body. The digest covers all data, including what the server already has."""
    yield encoded(header)
    digest = xxhash.xxh3_128()
    passed = 0
    async for piece in data:
        digest.update(piece)
        view = memoryview(piece)[max(0, header.offset - passed) :]
        passed += len(piece)
        for start in range(0, len(view), PIECE_BYTES):
            yield view[start : start + PIECE_BYTES]
        await asyncio.sleep(0)  # the heartbeat must go on while much of a large update is skipped
    yield digest.digest() + frames.PADDING


class Incoming:
    """A reader for a body of ``length`` bytes. ``read`` yields its pieces as they arrive, and ends with the body or the
    connection."""

    def __init__(self, length: int, read: Callable[[], AsyncIterator[bytes]]) -> None:
        self._left = length
        self._pieces = read()
        self._rest = b""

    async def header(self) -> pb.UpdateHeader:
        """Returns the header. Raises FrameError, and EOFError if the body ended within it."""
        size = 0
        shift = 0
        while True:
            byte = (await self._exactly(1))[0]
            size |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                break
            if shift > 21:
                raise frames.FrameError("the header's length is not valid")
        if size > frames.MAX_CONTROL_BYTES:
            raise frames.FrameError("the header is too long")
        try:
            return pb.UpdateHeader.FromString(await self._exactly(size))
        except DecodeError:
            raise frames.FrameError("invalid header") from None

    async def _exactly(self, count: int) -> bytes:
        while len(self._rest) < count:
            piece = await anext(self._pieces, b"")
            if not piece:
                raise EOFError
            self._rest += piece
        taken = self._rest[:count]
        self._rest = self._rest[count:]
        self._left -= count
        return taken

    async def contents(self, announced: pb.UpdateHeader | None = None) -> AsyncIterator[Bytes | pb.Commit]:
        """Yields the data, and then the commit if the body is complete.

        Args:
            announced: If given, the header has not been read yet, and must equal this header.

        Raises:
            FrameError: The body is too short for a digest, or its header is not the announced header.
        """
        if announced is not None:
            try:
                header = await self.header()
            except EOFError:
                return
            header.offset = header.offset  # marks the field as set, as it is in the announced one
            if header.SerializeToString(deterministic=True) != announced.SerializeToString(deterministic=True):
                raise frames.FrameError("the header does not match the announced header")
        data = self._left - TAIL_BYTES
        if data < 0:
            raise frames.FrameError("the body ends before its digest")
        while data:
            piece = self._rest or await anext(self._pieces, b"")
            if not piece:
                return
            here = memoryview(piece)[:data]
            self._rest = piece[data:]
            data -= len(here)
            yield here
        self._left = TAIL_BYTES
        try:
            tail = await self._exactly(TAIL_BYTES)
        except EOFError:
            return
        yield pb.Commit(digest=tail[:DIGEST_BYTES])
