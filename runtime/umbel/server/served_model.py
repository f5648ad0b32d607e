"""The model that the server serves: as a buffer to compute in, and as encoded frames to send.

The buffer and the frames are each as large as the model. A commit writes the next version into the buffer, while silos
may still fetch the frames of the previous version. In buffered mode, the frames of earlier versions are kept for silos
that still train on them. The frames of a large model are made on demand, and are copied only while a silo needs an
earlier version.

If the job compresses the model, there are also frames of the compressed model. Clients that cannot decode them, and
all at the end of the job, get the uncompressed frames. With int4, the difference from the previous version is encoded.
"""

import asyncio
import hashlib
import weakref
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial

import numpy as np
from numpy.typing import NDArray

from umbel.common.contracts.protocol_features import ENCODED_MODELS
from umbel.sizing.buffers import LARGE_BYTES
from umbel.tensors import codecs
from umbel.tensors.layout import Allocate, Layout
from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Broadcast


class ServedModel:
    """The model that silos can download.

    Args:
        allocate: Provides the memory for every copy if the server has a spool. All frames are then made on demand.

    Attributes:
        version: The number of the round that produced the published model, or 0 for the initial model.
        earlier_in_use: Returns the earlier versions that silos may still need.
    """

    def __init__(
        self,
        layout: Layout,
        buffer: NDArray[np.uint8],
        version: int,
        members: int,
        codec: str = "",
        allocate: Allocate | None = None,
    ) -> None:
        self._allocate = allocate
        self.codec = "" if codec == codecs.INT4 else codec
        self.difference: Callable[[], NDArray[np.uint8] | None] = lambda: None  # from the version before to the buffer
        self._digests = ("", "")  # of the last two publications
        self._codecs = frozenset({self.codec})  # and those of simpler clients, once one has come
        self.layout = layout
        self.buffer = buffer
        self.version = version
        self.needs_sha256 = False  # whether `sha256_of` is called
        self.earlier_in_use: Callable[[], Collection[int]] = tuple
        self._frame_bytes = frames.frame_bytes(members)
        self._broadcasts: dict[str, Broadcast] = {}  # by codec; empty while a version is published
        self._earlier: dict[int, dict[str, Broadcast]] = {}
        self._ready = asyncio.Condition()

    @property
    def digest(self) -> str:
        """The hexadecimal digest of the published model; empty while none is published."""
        return self._broadcasts[""].digest.hex() if self._broadcasts else ""

    def agree(self, features: Collection[str]) -> str:
        """Returns the codec for a client with these features. Every later version is made in that form too."""
        codec = codecs.agreed(self.codec, features, self.layout) if ENCODED_MODELS in features else ""
        self._codecs |= {codec}
        return codec

    def available(self, version: int, codec: str) -> str:
        """Returns ``codec`` if the version was made in that form; otherwise empty, for the exact model."""
        return codec if codec in self._earlier.get(version, self._broadcasts) else ""

    def digest_of(self, version: int, codec: str = "") -> str:
        """Returns the digest of a version that is published or still in use, in the encoding that ``codec`` selects."""
        broadcasts = self._earlier.get(version, self._broadcasts)
        return broadcasts[codec].digest.hex() if broadcasts else ""

    def difference_to(self, version: int) -> pb.ModelDifference | None:
        if version != self.version or codecs.INT4 not in self._broadcasts:
            return None
        return pb.ModelDifference(base=self._digests[0], digest=self.digest_of(version, codecs.INT4))

    def sha256_of(self, version: int, codec: str) -> bytes:
        """Silos that mask check this digest, since XXH3 is not made to resist forgery."""
        return self._earlier.get(version, self._broadcasts)[codec].sha256

    def before_change(self) -> Callable[[], None] | None:
        """Stops serving from the buffer. Returns work that has to be done before the buffer changes, if a running
        download or a silo that goes on training still needs this version."""
        if not self._broadcasts or not self._on_demand(""):
            return None
        served = weakref.ref(self._broadcasts[""].frames)
        self._drop_unused()
        needed = served()
        return partial(needed.detach, self._allocate) if isinstance(needed, frames.FramesOnDemand) else None

    def _on_demand(self, codec: str) -> bool:
        return self._allocate is not None or (not codec and self.buffer.nbytes >= LARGE_BYTES)

    def _drop_unused(self) -> None:
        if self._broadcasts:
            self._earlier[self.version] = self._broadcasts
        self._earlier = {number: self._earlier[number] for number in self.earlier_in_use() if number in self._earlier}
        self._broadcasts = {}

    async def publish(self, version: int) -> None:
        """Encode the buffer as ``version``. Frames that nobody needs any more are dropped first, to save memory."""
        self._drop_unused()
        broadcasts = await asyncio.get_running_loop().run_in_executor(None, self._make, version)
        async with self._ready:
            self.version = version
            self._broadcasts = dict(broadcasts)
            self._digests = self._digests[1], self.digest
            broadcasts.clear()  # the executor may still hold it, which would look like a running download
            self._ready.notify_all()

    def _make(self, version: int) -> dict[str, Broadcast]:
        broadcasts = {}
        for codec in self._codecs | {""}:
            data = codecs.encoded(codec, self.layout, self.buffer, self._allocate) if codec else self.buffer
            broadcasts[codec] = frames.broadcast(version, data, self._frame_bytes, on_demand=self._on_demand(codec))
            if self.needs_sha256:
                broadcasts[codec] = replace(broadcasts[codec], sha256=hashlib.sha256(data.data).digest())
        difference = self.difference()
        if difference is not None:
            if self._allocate is not None:  # a download may last until the next difference is made
                copy = self._allocate(len(difference))
                copy[:] = difference
                difference = copy
            on_demand = self._on_demand(codecs.INT4)
            broadcasts[codecs.INT4] = frames.broadcast(version, difference, self._frame_bytes, on_demand=on_demand)
        return broadcasts

    async def fetch(self, version: int, codec: str = "") -> Broadcast | None:
        """Returns the published model once its frames are made, or an earlier one that is in use; None if there is no
        such version."""
        if version in self._earlier:
            return self._earlier[version].get(codec)
        async with self._ready:
            await self._ready.wait_for(lambda: bool(self._broadcasts))
        broadcast = self._broadcasts.get(codec)
        return broadcast if broadcast and broadcast.version == version else None
