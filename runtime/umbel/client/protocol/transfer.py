"""The received model, and the update to send.

The update is computed from the received model and the trained one while it is sent, frame by frame. So no third copy of
the model is needed. A compressed update is made beforehand, because an upload begins with its length, and so is a
reply that depends on the silo's state, such as one in int4.
"""

import asyncio
from collections.abc import Iterator
from functools import cached_property

import numpy as np
import xxhash

from umbel.client import fused_loops
from umbel.client.channel.memory import Buffers
from umbel.core.task_batch import JoinedJob
from umbel.tensors import codecs, model_difference
from umbel.tensors.difference import Difference
from umbel.tensors.layout import FRAME_BYTES, Layout
from umbel.wire import zstd


class Transfer:
    """The buffers into which a model is received, and from which an update is sent.

    ``buffers`` are shared with the user's process. ``up`` is the server's layout of an update. Raises LayoutError if
    that does not match the model.
    """

    def __init__(self, job: JoinedJob, up: Layout, buffers: Buffers) -> None:
        self.job = job
        self.down = job.model
        self.broadcast = job.query.broadcast  # the layout of ``model``
        self.model = buffers.broadcast
        self.held = ""  # digest of the model in the buffer, in hex; "" if there is none
        self.sha256 = b""  # of the bytes that came; only under secure aggregation
        self.reply_bound = 0.0  # the algorithm's, as the user's process has reported it with an update
        self.codec = job.codec
        self._buffers = buffers
        self._difference = Difference(job.model, up)
        self._sent = job.query.reply if job.whole_replies else up
        self.length = codecs.encoded_length(self.codec, self._sent)  # bytes in an update that is sent

    def frames(self, *, gradients: bool, buffer_values: bool = False) -> Iterator[memoryview]:
        """Yields the update in pieces. This may be repeated until the user's code is called again."""
        fused_loops.start_for_receiving(self.job)
        _, working, reply = self._buffers
        if reply is None:
            frames = self._difference.frames(working, self.model, gradients=gradients, buffer_values=buffer_values)
        else:
            frames = (reply.data[start : start + FRAME_BYTES] for start in range(0, len(reply), FRAME_BYTES))
        return codecs.encode(self.codec, self._sent, frames) if self.codec not in ("", codecs.INT4) else frames

    def adopt_trained_model(self) -> None:
        """Replaces the received model by the trained one, as if a round of this silo alone had been committed."""
        if self._buffers.reply is None:  # otherwise the working copy may not hold that model any more
            self.held = ""
            self.sha256 = b""
            self.job.query.model_in(self.model)[:] = self._buffers.working

    @cached_property
    def model_difference(self) -> codecs.Flat:
        """The buffer for the encoded difference to the next model."""
        return np.empty(codecs.encoded_length(codecs.INT4, self.broadcast), np.uint8)

    async def add_model_difference(self) -> None:
        """Turns the model in the buffer into the next one."""
        self.held = ""
        self.sha256 = b""
        for _ in model_difference.apply(self.broadcast, self.model, self.model_difference):
            await asyncio.sleep(0)  # the session must go on meanwhile
        self.held = xxhash.xxh3_128_hexdigest(self.model.data)

    @cached_property
    def _compressed_update(self) -> memoryview:
        """One buffer for all rounds. An earlier round's task may live until the next garbage collection."""
        return np.empty(self.length, np.uint8).data

    async def compressed(self, frames: Iterator[memoryview]) -> list[memoryview]:
        """Returns an int8 update in pieces, compressed with zstd; no pieces if it is not shorter so. They are valid
        until another update is compressed."""
        length = 0
        for piece in zstd.compress(frames, self.length):
            if length + len(piece) >= self.length:
                return []
            self._compressed_update[length : length + len(piece)] = piece
            length += len(piece)
            await asyncio.sleep(0)  # the session must go on meanwhile
        update = self._compressed_update[:length]
        return [update[start : start + FRAME_BYTES] for start in range(0, length, FRAME_BYTES)]
