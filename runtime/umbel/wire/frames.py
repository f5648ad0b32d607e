"""Encodes and decodes the frames in which models and updates travel.

`ModelFrame` and `UpdateFrame` have the same three kinds of frames, header, data and commit, under the same numbers.
Header and commit go through protobuf. Data frames are encoded and decoded by hand, because protobuf would copy every
byte once more on each side.
"""

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import xxhash
from google.protobuf.message import DecodeError
from numpy.typing import NDArray

from umbel.errors import UmbelError
from umbel.tensors.layout import FRAME_BYTES as FRAME_BYTES
from umbel.tensors.layout import Allocate
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Broadcast, Bytes

FIRST_FRAME_BYTES = 64 * 1024  # takes a second on a link of 0.5 Mbit/s
FRAME_SECONDS = 2.0  # longest time for one frame of an upload, estimated from its speed so far
SHORTEST_FRAME_BYTES = 16 * 1024  # one TLS record
SHORT_BYTES = 1024 * 1024  # a transfer up to this length is one frame, if the last one was quick
QUICK_SECONDS = 0.5
MAX_FRAME_BYTES = 4 * 1024 * 1024  # longest frame that is accepted
MAX_CONTROL_BYTES = 64 * 1024
WINDOW_BYTES = 16 * 1024 * 1024  # twice what 100 Mbit/s carry in 600 ms: a busy machine reads late
IN_FLIGHT_BYTES = 32 * 1024 * 1024  # for all members together
PADDING = bytes(32 * 1024)  # follows an upload, to push its last bytes out of all buffers

_DATA_TAG = 0x12  # field 2, length-delimited


class FrameError(UmbelError, ValueError):
    """Raised for bytes that are not a valid frame of the protocol."""


def varint(number: int) -> bytes:
    """Encodes a number as protobuf encodes a length."""
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def data_frame(data: Bytes) -> bytes:
    """Returns the encoded frame of some data. The data are copied once."""
    return b"".join((bytes([_DATA_TAG]), varint(len(data)), data))


def first_length(sent: int, seconds: float) -> int:
    """Returns the length of an upload's first data frame, if the last upload delivered ``sent`` bytes in ``seconds``.

    The frame takes a tenth of a second at that speed, so it is in time even if the link has become much slower. It is
    no longer than the last upload, which may have fitted into a burst.
    """
    return min(FRAME_BYTES, max(FIRST_FRAME_BYTES, int(sent / max(1.0, 10 * seconds))))


def next_length(sent: int, seconds: float) -> int:
    """Returns the longest allowed length of an upload's next data frame, after ``sent`` bytes in ``seconds``.

    gRPC hands over a frame only when it is complete. With these lengths the server sees progress on a link of any
    speed, and an upload that breaks off loses at most what the link carries in `FRAME_SECONDS`.
    """
    return min(FRAME_BYTES, max(FIRST_FRAME_BYTES, int(sent / max(2.0, seconds / FRAME_SECONDS))))


def longest(length: int, *, quick: bool) -> int:
    """Returns the maximum bytes of data in one frame of a transfer of ``length`` bytes.

    An interrupted frame is sent again, so each frame is a small part of the transfer.

    Args:
        quick: Whether the last transfer took less than `QUICK_SECONDS`. If so, a short transfer is not split, because
            splitting would make its round a third slower.
    """
    part = min(max(SHORTEST_FRAME_BYTES, length // 12), FRAME_BYTES)
    return SHORT_BYTES if quick and length <= SHORT_BYTES else part


def shortest(length: int) -> int:
    """Returns the shortest frames that a client can ask for."""
    return min(FIRST_FRAME_BYTES, longest(length, quick=False))


def after_break(length: int, delivered: int) -> int:
    """Returns the length of a download's frames after a connection that broke when it had ``delivered`` bytes.

    If the next connection lasts as long, it loses at most a twelfth of what it carries. The shortest frames are only
    for links that need them, since they cost three times the CPU time.
    """
    return max(shortest(length), longest(delivered, quick=False))


def payload(frame: bytes) -> memoryview | None:
    """Returns the data of an encoded data frame as a view, or None for a header or a commit.

    Raises FrameError if the length that the frame states is not its own.
    """
    if not frame or frame[0] != _DATA_TAG:
        return None
    length = 0
    shift = 0
    for i in range(1, min(len(frame), 6)):
        length |= (frame[i] & 0x7F) << shift
        shift += 7
        if frame[i] < 0x80:
            if length != len(frame) - i - 1:
                raise FrameError("a data frame must contain exactly one data field")
            return memoryview(frame)[i + 1 :]
    raise FrameError("a data frame without a length")


def control(frame: bytes, kind: type[pb.UpdateFrame] | type[pb.ModelFrame]) -> pb.UpdateFrame | pb.ModelFrame:
    """Parses a header or commit frame. Raises FrameError."""
    if len(frame) > MAX_CONTROL_BYTES:
        raise FrameError("a control frame is too long")
    try:
        return kind.FromString(frame)
    except DecodeError:
        raise FrameError("invalid frame") from None


def frame_bytes(members: int) -> int:
    """Returns how many bytes of data a frame of the model has. Frames are smaller if there are many members, so that
    sending does not take more memory."""
    return min(FRAME_BYTES, window(members))


def window(members: int) -> int:
    """Returns how many bytes may be on their way to or from one member. A link carries at most this much in one round
    trip."""
    return min(WINDOW_BYTES, max(256 * 1024, IN_FLIGHT_BYTES // members))


class FramesOnDemand(Sequence[bytes]):
    """A sequence of frames that are made from the model's own memory each time they are sent, which saves a copy of the
    model."""

    def __init__(self, pieces: Sequence[Bytes]) -> None:
        self._pieces = pieces

    def __len__(self) -> int:
        return len(self._pieces)

    def __getitem__(self, index: Any) -> Any:
        selected = self._pieces[index]
        return tuple(map(data_frame, selected)) if isinstance(index, slice) else data_frame(selected)

    def detach(self, allocate: Allocate | None = None) -> None:
        """Copies the data, so that the model may change.

        If the copy cannot be allocated, the rest of a running download is zeros, which fail the client's digest check.
        The client must never get a model that is not committed.

        Args:
            allocate: Provides the memory for the copy.
        """
        lengths = [len(piece) for piece in self._pieces]
        try:
            rest = allocate(sum(lengths)) if allocate else np.empty(sum(lengths), np.uint8)
        except OSError:
            zeros = memoryview(bytes(max(lengths)))
            self._pieces = [zeros[:length] for length in lengths]
            return
        copies = []
        for piece in self._pieces:
            copy = rest[: len(piece)]
            rest = rest[len(piece) :]
            copy[:] = np.frombuffer(piece, np.uint8)
            copies.append(copy.data)
        self._pieces = copies


def broadcast(
    version: int, model: NDArray[np.uint8], frame_bytes: int = FRAME_BYTES, *, on_demand: bool = False
) -> Broadcast:
    """Serializes a model for all members, as encoded `ModelFrame`s of equal length and the digest of their data."""
    view = model.data
    frame_bytes = min(frame_bytes, longest(len(view), quick=True))
    pieces = [view[start : start + frame_bytes] for start in range(0, len(view), frame_bytes)]
    frames = FramesOnDemand(pieces) if on_demand else tuple(map(data_frame, pieces))
    return Broadcast(version, model.nbytes, frames, xxhash.xxh3_128(view).digest())


def frames_after(model: Broadcast, offset: int) -> tuple[int, Iterator[bytes]]:
    """Returns (start, frames): the frames that hold everything after byte ``offset``, and the byte at which they start.

    Frames are sent whole, so ``start`` may be less than ``offset``.
    """
    frames = model.frames
    if offset >= model.length:
        return model.length, iter(())
    length = len(payload(frames[0]) or b"")
    return offset - offset % length, (frames[number] for number in range(offset // length, len(frames)))


def pieces(model: Broadcast, start: int, stop: int, most: int) -> Iterator[memoryview]:
    """Yields the model's bytes from ``start`` up to but not including ``stop``, in pieces of at most ``most``."""
    before, following = frames_after(model, start)
    for frame in following:
        if before >= stop:
            return
        data = payload(frame)
        assert data is not None, "a broadcast must contain only data frames"
        part = data[max(0, start - before) : max(0, stop - before)]
        before += len(data)
        for at in range(0, len(part), most):
            yield part[at : at + most]


def frames_for(model: Broadcast, request: pb.GetModelRequest) -> tuple[int, Iterator[bytes]]:
    """Like `frames_after`, but makes new frames if the request asks for shorter ones."""
    most = max(request.frame_bytes, shortest(model.length))
    if not request.frame_bytes or request.offset >= model.length or most >= len(payload(model.frames[0]) or b""):
        return frames_after(model, request.offset)
    return request.offset, map(data_frame, pieces(model, request.offset, model.length, most))
