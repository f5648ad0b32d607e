"""Compresses int8 updates with zstd, which changes no value.

A compressed update is one zstd frame. Its length depends on its values, but the length of its content follows from the
layout. So the server knows how much may come out before it inflates a byte.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from typing import IO, cast

import numpy as np
import zstandard

from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire.frames import FrameError

SUFFIX = "+zstd"  # of the codec in UpdateHeader
CODEC = codecs.INT8 + SUFFIX
COMPRESSIBLE = (codecs.INT8, codecs.INT8_TENSORS)
INSIDE = {codec + SUFFIX: codec for codec in COMPRESSIBLE}
LEVEL = 1  # the gain comes from how often each byte occurs, so a longer search for repetitions finds little
MAX_WINDOW_BYTES = 8 * 1024 * 1024  # what RFC 8878 asks every decoder to support
OTHER_LENGTH = "the content of a zstd frame does not match its declared length"

ReadInto = Callable[[codecs.Flat], None]  # fills its argument with the next bytes


def compress(pieces: Iterable[memoryview], length: int) -> Iterator[bytes]:
    """Yields the zstd frame in parts, which may be empty.

    Args:
        pieces: The pieces of an int8 update.
        length: The total bytes of the pieces.
    """
    compressor = zstandard.ZstdCompressor(level=LEVEL).compressobj(size=length)
    for piece in pieces:
        yield compressor.compress(piece)
    yield compressor.flush()


def decode(layout: Layout, buffer: codecs.Flat, length: int, codec: str = codecs.INT8) -> float:
    """Decode a compressed update in place, like `codecs.decode`. It is in the last ``length`` bytes of ``buffer``.

    Raises FrameError. Parts of the update may then be anywhere in the buffer.
    """
    start = len(buffer) - codecs.encoded_length(codec, layout)
    # The frame has to make way for its content. Unless the model has few float32 weights, the buffer holds both.
    frame = buffer[:length] if length <= min(start, len(buffer) // 2) else np.empty(length, np.uint8)
    frame[:] = buffer[len(buffer) - length :]
    try:
        _inflate(frame.data, buffer[start:].data)
    except zstandard.ZstdError:
        raise FrameError("invalid zstd frame") from None
    finally:
        frame.fill(0)
    return codecs.decode(codec, layout, buffer)


def _inflate(frame: memoryview, into: memoryview) -> None:
    """Fills ``into``. A frame that states a wrong length of its content gets no more room than that either."""
    _check_header(frame, len(into))
    # The decompressor is not used again, because it keeps some bytes of the update until it is freed.
    with zstandard.ZstdDecompressor(max_window_size=MAX_WINDOW_BYTES).stream_reader(frame) as reader:
        if reader.readinto(into) != len(into) or reader.read(1):
            raise FrameError(OTHER_LENGTH)


def _check_header(frame: memoryview, content: int) -> None:
    stated = zstandard.get_frame_parameters(frame)
    if stated.content_size != content:
        raise FrameError("a zstd frame must state the length of the int8 update")
    if stated.window_size > MAX_WINDOW_BYTES:
        raise FrameError("the window of a zstd frame must not exceed 8 MiB")


@contextlib.contextmanager
def inflating(read_into: ReadInto, length: int, content: int) -> Iterator[ReadInto]:
    """Yields a function that reads the decompressed content of a frame that is not in memory.

    Args:
        read_into: Reads the compressed frame.
        length: The size of the frame in bytes.
        content: The size of the decompressed content in bytes.

    Raises:
        FrameError: The bytes are not a zstd frame, or the content has another size.
    """
    source = _FrameSource(read_into, length, content)

    def read_content(into: codecs.Flat) -> None:
        if reader.readinto(into.data) != len(into):
            raise FrameError(OTHER_LENGTH)

    try:
        decompressor = zstandard.ZstdDecompressor(max_window_size=MAX_WINDOW_BYTES)
        with decompressor.stream_reader(cast(IO[bytes], source), closefd=False) as reader:
            yield read_content
            if reader.read(1):
                raise FrameError(OTHER_LENGTH)
    except zstandard.ZstdError:
        raise FrameError("invalid zstd frame") from None
    finally:
        source.piece.fill(0)


class _FrameSource:
    """The file-like object from which zstd reads a frame. It checks the frame's header."""

    def __init__(self, read_into: ReadInto, length: int, content: int) -> None:
        self._read_into = read_into
        self._length = length
        self._content = content
        self._position = 0
        self.piece = np.empty(zstandard.DECOMPRESSION_RECOMMENDED_INPUT_SIZE, np.uint8)

    def read(self, size: int) -> memoryview:
        piece = self.piece[: min(size, self._length - self._position)]
        self._read_into(piece)
        if not self._position:
            _check_header(piece.data, self._content)
        self._position += len(piece)
        return piece.data
