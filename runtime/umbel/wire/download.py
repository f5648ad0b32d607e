"""Puts the frames of a model together in the caller's buffer and checks them."""

import numpy as np
import xxhash
from numpy.typing import NDArray

from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import TransportError


class Download:
    """A transfer of a model into a buffer.

    Args:
        held: How many bytes of this model ``into`` already has from an interrupted transfer.
    """

    def __init__(self, into: NDArray[np.uint8], held: int) -> None:
        self.received = held  # the header may tell that the data begin earlier
        self._target = into.data
        self._digest = xxhash.xxh3_128()
        self._announced = b""

    def add(self, frame: bytes) -> None:
        """Takes in one encoded frame. Raises TransportError, and FrameError."""
        data = frames.payload(frame)
        if data is None:
            self._control(frames.control(frame, pb.ModelFrame))
            return
        end = self.received + len(data)
        if end > len(self._target):
            raise TransportError("the model is longer than its layout", retry=False)
        self._target[self.received : end] = data
        self._digest.update(data)
        self.received = end

    def _control(self, frame: pb.ModelFrame | pb.UpdateFrame) -> None:
        if frame.WhichOneof("kind") == "commit":
            self._announced = frame.commit.digest
            return
        header = frame.header
        if frame.WhichOneof("kind") != "header" or header.length != len(self._target):
            raise TransportError("the model's length does not match its layout", retry=False)
        if header.offset > self.received:
            raise frames.FrameError("the data starts beyond the bytes received so far")
        self._digest.update(self._target[: header.offset])
        self.received = header.offset

    def verified_digest(self) -> bytes:
        """Returns the model's digest. Raises TransportError if bytes are missing or the server announced another
        digest."""
        if self.received != len(self._target) or self._announced != self._digest.digest():
            raise TransportError("the model download is incomplete", retry=True)
        return self._announced
