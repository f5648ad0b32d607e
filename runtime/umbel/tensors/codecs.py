"""Encodes updates, and models, so that they take fewer bytes on the network.

The trained floating-point values are encoded, region by region. Buffers and integers stay as they are. The length of an
encoded update follows from its layout, so that the server checks it before it accepts a byte, and a transfer that broke
off goes on from any byte. The same holds for a model.

    bfloat16   2 bytes a value, rounded to the nearest one
    int8       1 byte a value, and 4 bytes for each block. In a block with the largest magnitude m, a value x becomes
               one of the two integers next to 127·x/m, at random, so that its mean is right. The block begins with
               m/127 as a float32.
    int4       half a byte a value, and 2 bytes for each 64 values; see `int4`
    topk       only the largest values of each block, one of 16: first their indices in the block, ascending and as
               uint16, and then the values as bfloat16. All others are 0.

A block has 1,024 values, but the last one of a region has 8 to 1,031. Regions with fewer than 8 values are not encoded.

`int8-tensors` is int8 in which each tensor is a region, so that a large bias does not set the scale of small weights.
Tensors with fewer than 256 values stay exact. They are biases, norms and the coefficients of linear models, whose
magnitudes differ widely and which have few bytes to save. Plain int8 remains for clients that know no other.
"""

import math
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np
import xxhash
from numpy.typing import NDArray

from umbel.common.contracts import protocol_features
from umbel.tensors import int4
from umbel.tensors.layout import FRAME_BYTES, HALVES, Allocate, Layout, Region

BFLOAT16 = "bfloat16"
INT8 = "int8"
TOPK = "topk"
INT8_TENSORS = protocol_features.INT8_TENSORS
INT4 = protocol_features.INT4
CODECS = (BFLOAT16, INT8, TOPK, INT8_TENSORS, INT4)  # names in the protocol
BLOCK = 1024
INT4_BLOCKS = 256  # that are worked on at a time, so that the many passes over them stay in the cache
MIN_BLOCK = 8  # values in a block: fewer would take more bytes than before
SMALLEST_TENSOR = 256  # values
SCALE_BYTES = 4
LEVELS = 127
TOPK_ONE_IN = 16  # one of so many values is sent
# The mean square of the errors, if values are spread evenly between two steps.
INT8_SQUARES = 1 / 6  # × scale²: a value at the part f of the way is rounded up with the chance f, which gives f·(1−f)
BFLOAT16_SQUARES = 2**-14 / 24  # × value²: steps of 2⁻⁷ to 2⁻⁸ of the value, and rounded to the nearest

Flat = NDArray[np.uint8]
Floats = NDArray[np.float32]


class Piece(NamedTuple):
    """Up to about a million ``values`` of a region, in whole blocks, and their ``bytes`` in the encoded whole."""

    region: Region
    values: slice
    bytes: slice
    is_encoded: bool


def named(setting: str) -> str:
    """Returns the codec for a value of ``spec.compression.updates``; empty for None."""
    return {"None": "", "Int8": INT8_TENSORS}.get(setting, setting.lower())


def agreed(codec: str, features: Collection[str], layout: Layout) -> str:
    """Returns the job's codec for a client with these features. A model of small tensors is exact for every client."""
    if codec != INT8_TENSORS or INT8_TENSORS in features:
        return codec
    # A client may know only plain int8, which would round the small tensors too.
    has_large_tensors = encoded_length(codec, layout) < layout.nbytes
    return INT8 if has_large_tensors else ""


def accepted(codec: str) -> tuple[str, ...]:
    """Returns the codecs in which updates may arrive if this is the job's."""
    return ("", INT8, codec) if codec == INT8_TENSORS else ("", codec)


def encoded_length(codec: str, layout: Layout) -> int:
    """Returns the length of an encoded update in bytes.

    Args:
        codec: One of ``CODECS``, or "" for no encoding.
    """
    return sum(
        _encoded_bytes(codec, region) if _is_encoded(codec, region) else _raw_bytes(region)
        for region in _list_regions(codec, layout)
    )


def encode(codec: str, layout: Layout, frames: Iterator[memoryview]) -> Iterator[memoryview]:
    """Encodes an update from its consecutive frames, and yields the encoded bytes.

    The same update always gives the same bytes, because its first frame seeds the random numbers.
    """
    encoder: _StreamEncoder | None = None
    for frame in frames:
        if encoder is None:
            encoder = _StreamEncoder(codec, _list_regions(codec, layout), seed=xxhash.xxh3_64_intdigest(frame))
        output = b"".join(encoder.feed(frame))
        if output:
            yield memoryview(output)


def decode(codec: str, layout: Layout, buffer: Flat) -> float:
    """Decodes an update in place. Its encoded bytes are at the end of ``buffer``, which has the layout's length.

    Returns the sum of the squares of the errors that rounding has made. It is estimated from the steps between two
    values that the codec can express, as if the true values were anywhere between them. What topk and int4 leave out
    is no error, because it comes later.

    No byte is overwritten before it was read, because no part of an update is longer after encoding than before. For
    example, 1,000 float32 values in bfloat16 arrive in bytes 2,000 to 3,999. Value n is read at byte 2,000 + 2n and
    written at byte 4n, which catches up only at the end. Copies are overwritten, so that nothing of the update stays in
    memory.
    """
    offset = len(buffer) - encoded_length(codec, layout)
    squared_error = 0.0
    for region in _list_regions(codec, layout):
        values: NDArray[Any] = region.of(buffer)
        if not _is_encoded(codec, region):
            length = _raw_bytes(region)
            _move_forward(buffer[offset : offset + length], buffer[region.start : region.stop])
        elif codec == BFLOAT16:
            length = 2 * region.count
            squared_error += _decode_bfloat16(buffer[offset : offset + length], values)
        else:
            length = _encoded_bytes(codec, region)
            squared_error += _decode_blocks(codec, buffer[offset : offset + length], values)
        offset += length
    return squared_error


def decode_stream(
    codec: str, layout: Layout, read_into: Callable[[Flat], None], write: Callable[[memoryview], None]
) -> float:
    """Decodes an update like ``decode``, with about a million values in memory at a time.

    Args:
        read_into: Fills its argument with the next encoded bytes.
        write: Receives the next decoded bytes.
    """
    # `pieces` has already chosen the tensors to encode, and the last piece of a large one may look like a small one.
    piece_codec = INT8 if codec == INT8_TENSORS else codec
    squared_error = 0.0
    for piece in pieces(codec, layout):
        count = piece.values.stop - piece.values.start
        length = piece.bytes.stop - piece.bytes.start
        piece_layout = Layout.build([("piece", piece.region.dtype, (count,), piece.region.buffer)])
        buffer = piece_layout.empty()
        try:
            read_into(buffer[-length:])
            if piece.is_encoded:
                squared_error += decode(piece_codec, piece_layout, buffer)
            write(buffer.data)
        finally:
            buffer.fill(0)
    return squared_error


def pieces(codec: str, layout: Layout) -> Iterator[Piece]:
    """Yields the pieces of a layout. Each is encoded like a region of its own."""
    usual_count = BLOCK * _blocks_at_once(codec)
    offset = 0
    for region in _list_regions(codec, layout):
        is_encoded = _is_encoded(codec, region)
        start = 0
        while remaining := region.count - start:
            # A rest that is too short for a block of its own stays in the last piece.
            count = remaining if remaining < usual_count + MIN_BLOCK else usual_count
            part = Region(region.dtype, region.buffer, start=0, count=count)
            length = _encoded_bytes(codec, part) if is_encoded else _raw_bytes(part)
            yield Piece(region, slice(start, start + count), slice(offset, offset + length), is_encoded)
            start += count
            offset += length


def encode_values(codec: str, values: NDArray[Any]) -> Flat:
    """Returns the bytes of an encoded piece."""
    if codec == INT4 and len(values) % BLOCK == 0:  # whole blocks need none of the stream encoder's copies
        return np.frombuffer(int4.pack(values.astype(np.float32, copy=False).reshape(-1, BLOCK)), np.uint8)
    return encoded(codec, Layout.of({"piece": values}), values.view(np.uint8))


def decode_values(codec: str, data: Flat, count: int) -> Floats:
    """Returns the values of an encoded piece of a codec with blocks."""
    values = np.empty(count, np.float32)
    _decode_blocks(codec, data, values)
    return values


def encoded(codec: str, layout: Layout, buffer: Flat, allocate: Allocate | None = None) -> Flat:
    """Returns a whole update or model in encoded form.

    Args:
        allocate: Provides the result's memory.
    """
    frames = (buffer.data[start : start + FRAME_BYTES] for start in range(0, len(buffer), FRAME_BYTES))
    if allocate is None:
        return np.frombuffer(b"".join(encode(codec, layout, frames)), np.uint8)
    output = allocate(encoded_length(codec, layout))
    start = 0
    for piece in encode(codec, layout, frames):
        output[start : start + len(piece)] = np.frombuffer(piece, np.uint8)
        start += len(piece)
    return output


def as_sent(codec: str, layout: Layout, buffer: Flat) -> float:
    """Changes an update or a model in place to what the other side would get. Returns the same as `decode`."""
    sent = encoded(codec, layout, buffer)
    buffer[len(buffer) - len(sent) :] = sent
    return decode(codec, layout, buffer)


def usual_error(codec: str) -> float:
    """Returns the error that rounding makes in an update with normally distributed values, as a part of their norm."""
    count = 16 * BLOCK
    layout = Layout.build([("w", "float32", (count,), False)])
    values = np.random.default_rng(0).standard_normal(count, np.float32)
    squared_norm = float(np.dot(values, values))
    return math.sqrt(as_sent(codec, layout, values.view(np.uint8)) / squared_norm)


class _StreamEncoder:
    """An encoder that gets the bytes of an update in pieces of any length."""

    def __init__(self, codec: str, regions: Sequence[Region], seed: int) -> None:
        self._codec = codec
        self._regions = iter(regions)
        self._random = np.random.default_rng(seed)
        self._pending = b""  # the beginning of an incomplete block
        self._begin_next_region()

    def _begin_next_region(self) -> None:
        self._region = next(self._regions, None)
        self._missing_bytes = _raw_bytes(self._region) if self._region else 0  # of the region

    def feed(self, data: memoryview) -> Iterator[bytes | memoryview]:
        """Yields the encoded form of all blocks that ``data`` completes."""
        while len(data) and self._region is not None:
            in_region = data[: self._missing_bytes]
            data = data[self._missing_bytes :]
            self._missing_bytes -= len(in_region)
            yield from self._encode_part(self._region, in_region)
            if not self._missing_bytes:
                self._begin_next_region()

    def _encode_part(self, region: Region, part: memoryview) -> Iterator[bytes | memoryview]:
        if not _is_encoded(self._codec, region):
            yield part
            return
        itemsize = np.dtype(region.dtype).itemsize
        data = self._pending + part if self._pending else part
        ready = len(data) // itemsize
        if self._missing_bytes:
            # Only whole blocks are ready. The region's last block may be longer than the others, so it waits until
            # the region is complete.
            before_last_block = (len(data) + self._missing_bytes) // itemsize - _last_block_size(region.count)
            ready = min(ready, before_last_block) // BLOCK * BLOCK
        self._pending = bytes(data[ready * itemsize :])
        values: Floats = np.frombuffer(data[: ready * itemsize], region.dtype).astype(np.float32, copy=False)
        if self._codec == BFLOAT16:
            with np.errstate(over="ignore"):  # the server refuses infinity
                yield values.astype("bfloat16").tobytes()
            return
        last_size = 0 if self._missing_bytes else _last_block_size(ready)
        encode_blocks = {TOPK: _encode_topk, INT4: int4.pack}.get(self._codec, self._encode_int8)
        if ready > last_size:
            yield encode_blocks(values[: ready - last_size].reshape(-1, BLOCK))
        if last_size:
            yield encode_blocks(values[ready - last_size :].reshape(1, last_size))

    def _encode_int8(self, blocks: Floats) -> bytes:
        """Quantizes each row as one Int8 block, with stochastic rounding."""
        with np.errstate(all="ignore"):  # the server refuses what is not finite
            scales = np.abs(blocks).max(axis=1) / np.float32(LEVELS)
            levels = blocks / np.where(scales == 0, np.float32(1), scales)[:, np.newaxis]
            # Stochastic rounding: 2.3 becomes 3 with a chance of 0.3, and otherwise 2.
            levels += self._random.random(blocks.shape, np.float32)
            np.floor(levels, out=levels)
            np.clip(np.nan_to_num(levels, copy=False), -LEVELS, LEVELS, out=levels)
        rows = np.empty((len(blocks), SCALE_BYTES + blocks.shape[1]), np.uint8)
        rows[:, :SCALE_BYTES] = scales.astype(np.float32).reshape(-1, 1).view(np.uint8)
        rows[:, SCALE_BYTES:] = levels.astype(np.int8).view(np.uint8)
        return rows.tobytes()


def _encode_topk(blocks: Floats) -> bytes:
    """Encodes the largest values of each row, which is a block. A NaN counts as the largest, so that the server sees
    it."""
    k = math.ceil(blocks.shape[1] / TOPK_ONE_IN)
    indices = np.sort(np.argpartition(np.abs(blocks), -k, axis=1)[:, -k:], axis=1)
    with np.errstate(over="ignore"):  # the server refuses infinity
        values = np.take_along_axis(blocks, indices, axis=1).astype("bfloat16")
    return np.concatenate([indices.astype(np.uint16).view(np.uint8), values.view(np.uint8)], axis=1).tobytes()


def _move_forward(data: Flat, into: Flat) -> None:
    """Copies ``data`` to a destination that begins before it and may overlap it.

    A plain assignment would make NumPy create a temporary copy, which is never erased.
    """
    for start in range(0, len(data), FRAME_BYTES):
        piece = data[start : start + FRAME_BYTES].copy()
        into[start : start + FRAME_BYTES] = piece
        piece.fill(0)


def _decode_bfloat16(data: Flat, into: NDArray[Any]) -> float:
    at_once = BLOCK * BLOCK  # values
    squared_error = 0.0
    for start in range(0, len(into), at_once):
        piece = data[2 * start : 2 * (start + at_once)].copy()
        values = piece.view("bfloat16").astype(np.float32)
        with np.errstate(all="ignore"):  # the server refuses what is not finite
            into[start : start + at_once] = values
            squared_error += float(np.dot(values, values)) * BFLOAT16_SQUARES
        for copy in (piece, values):
            copy.fill(0)
    return squared_error


def _decode_blocks(codec: str, data: Flat, into: NDArray[Any]) -> float:
    """Decodes a region: its whole blocks, many at a time, and then the last one, which has a size of its own."""
    decoders: dict[str, Callable[[Flat, NDArray[Any], int], float]] = {TOPK: _decode_topk, INT4: int4.unpack}
    decode_copy = decoders.get(codec, _decode_int8)
    last_size = _last_block_size(len(into))
    block_bytes = _block_bytes(codec, BLOCK)
    blocks = (len(into) - last_size) // BLOCK
    at_once = _blocks_at_once(codec)
    squared_error = 0.0
    # The decoders get copies, because ``into`` may overlap ``data``, and because they erase their input.
    for start in range(0, blocks, at_once):
        stop = min(blocks, start + at_once)
        copy = data[start * block_bytes : stop * block_bytes].copy()
        squared_error += decode_copy(copy, into[start * BLOCK : stop * BLOCK], BLOCK)
    return squared_error + decode_copy(data[blocks * block_bytes :].copy(), into[blocks * BLOCK :], last_size)


def _decode_topk(data: Flat, into: NDArray[Any], size: int) -> float:
    """Decodes whole TopK blocks of ``size`` values each, and erases ``data``.

    An index outside its block makes the block's first value NaN, which the server rejects.
    """
    rows = data.reshape(-1, _block_bytes(TOPK, size))
    half = rows.shape[1] // 2
    indices = np.ascontiguousarray(rows[:, :half]).view(np.uint16).astype(np.int64)
    values = np.ascontiguousarray(rows[:, half:]).view("bfloat16").astype(np.float32)
    blocks = np.zeros((len(rows), size), np.float32)
    is_outside = indices >= size
    np.put_along_axis(blocks, np.where(is_outside, 0, indices), values, axis=1)
    blocks[is_outside.any(axis=1), 0] = np.nan
    with np.errstate(all="ignore"):
        into[:] = blocks.reshape(-1)
    for copy in (data, indices, values, blocks):
        copy.fill(0)
    return 0.0


def _decode_int8(data: Flat, into: NDArray[Any], size: int) -> float:
    """Decodes whole Int8 blocks of ``size`` values each, erases ``data``, and returns the estimated squared error."""
    rows = data.reshape(-1, SCALE_BYTES + size)
    scales = np.ascontiguousarray(rows[:, :SCALE_BYTES]).view(np.float32)
    with np.errstate(all="ignore"):
        values = rows[:, SCALE_BYTES:].view(np.int8) * scales
        into[:] = values.reshape(-1)
        squared_error = size * float(np.square(scales, dtype=np.float64).sum()) * INT8_SQUARES
    for copy in (data, scales, values):
        copy.fill(0)
    return squared_error


def _blocks_at_once(codec: str) -> int:
    return INT4_BLOCKS if codec == INT4 else BLOCK


def _last_block_size(count: int) -> int:
    """Returns how many of so many values are in the last block: 1,031 of 2,055, but 8 of 2,056."""
    blocks = max(1, -(-(count - MIN_BLOCK + 1) // BLOCK))
    return count - BLOCK * (blocks - 1)


def _list_regions(codec: str, layout: Layout) -> Sequence[Region]:
    """Returns the runs of values that a codec cuts into blocks."""
    if codec != INT8_TENSORS:
        return layout.regions
    return [
        Region(tensor.dtype, tensor.buffer, tensor.offset, tensor.count) for tensor in layout.tensors if tensor.count
    ]


def _is_encoded(codec: str, region: Region) -> bool:
    if not region.trained or not codec:
        return False
    if codec == INT8_TENSORS:
        return region.count >= SMALLEST_TENSOR
    if codec == BFLOAT16:
        return region.dtype not in HALVES
    return region.count >= MIN_BLOCK


def _encoded_bytes(codec: str, region: Region) -> int:
    if codec == BFLOAT16:
        return 2 * region.count
    last_size = _last_block_size(region.count)
    return (region.count - last_size) // BLOCK * _block_bytes(codec, BLOCK) + _block_bytes(codec, last_size)


def _block_bytes(codec: str, size: int) -> int:
    """Returns the bytes of a block with so many values."""
    if codec == INT4:
        return int4.block_length(size)
    if codec == TOPK:
        return 4 * math.ceil(size / TOPK_ONE_IN)  # an index and a value, of 2 bytes each
    return SCALE_BYTES + size


def _raw_bytes(region: Region) -> int:
    return region.stop - region.start
