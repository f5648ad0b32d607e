"""Compressed uploads, whole and malformed."""

import numpy as np
import zstandard

from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire import zstd

VALUES = np.random.default_rng(0).laplace(size=200_000).astype(np.float32)
LAYOUT = Layout.of({"w": VALUES})
INT8 = codecs.encoded("int8", LAYOUT, VALUES.view(np.uint8)).tobytes()
FRAME = b"".join(zstd.compress([memoryview(INT8)], len(INT8)))


def zeros(blocks: int, stated: int, window_log: int = 17) -> bytes:
    """Returns a frame with so many blocks of 128 KiB of zeros, whatever size it states."""
    header = zstandard.FRAME_HEADER + bytes([0xC0, (window_log - 10) << 3]) + stated.to_bytes(8, "little")
    return header + b"\x02\x00\x10\x00" * (blocks - 1) + b"\x03\x00\x10\x00"


MALFORMED = {
    "a gigabyte": zeros(8192, 2**30),
    "a gigabyte that states the right size": zeros(8192, len(INT8)),
    "a gigabyte after the frame": zstandard.compress(bytes(len(INT8))) + zeros(8192, 2**30),
    "less than it states": zeros(1, len(INT8)),
    "no size": zstandard.ZstdCompressor(write_content_size=False).compress(INT8),
    "cut short": FRAME[:-9],
    "more bytes after the frame": FRAME + b"something else",
    "no frame": INT8[:99],
}
