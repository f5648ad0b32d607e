"""Receives updates into the spool, and decodes them there. All silos upload at once, since none needs a buffer."""

import asyncio
from functools import partial

import numpy as np

from umbel.server.spool.encrypted_file import EncryptedFile
from umbel.server.spool.folder import SpoolFolder
from umbel.server.uploads.incoming import IncomingUpdate, Token, Upload, Uploads
from umbel.server.worker_thread import to_the_end
from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire import zstd


class IncomingFile(IncomingUpdate):
    """The part of a silo's update that has arrived, in an encrypted file. Its buffer is empty."""

    def __init__(self, token: Token, length: int, folder: SpoolFolder, now: float) -> None:
        self.file = folder.encrypted(length)
        self._folder = folder
        super().__init__(
            token, buffer=np.empty(0, np.uint8), start=0, since=now, last_byte=now, memory=None, digest=self.file.digest
        )

    @property
    def length(self) -> int:
        return self.file.length

    def add(self, data: bytes | bytearray | memoryview, now: float) -> None:
        """Appends received bytes to the update's file.

        Raises:
            SpoolError: The write failed. The upload cannot be resumed.
        """
        try:
            self.file.append(data)
        except BaseException:
            self.closed = True  # so that no later upload resumes it
            raise
        self.received = self.received + len(data)
        self.last_byte = now

    async def receive(self, data: bytes | bytearray | memoryview, now: float) -> None:
        """Writes in a thread, so that a slow disk holds up only this upload."""
        await to_the_end(asyncio.get_running_loop().run_in_executor(None, self.add, data, now))

    def decode(self, codec: str, layout: Layout) -> float:
        """Replaces the file by one with the decoded update, under a new key. Raises FrameError or SpoolError."""
        sent = self.file
        self.file = self._folder.encrypted(layout.nbytes)
        try:
            return _decode(codec, layout, sent, self.file)
        finally:
            sent.erase()

    def overwrite(self) -> None:
        self.file.erase()


class SpooledUploads(Uploads):
    """The uploads of the open round, for a job with a spool."""

    def __init__(self, layout: Layout, members: int, folder: SpoolFolder) -> None:
        super().__init__(layout, members)
        self._folder = folder

    async def _new_update(self, upload: Upload) -> IncomingUpdate:
        return IncomingFile(upload.token, upload.length, self._folder, self._clock())

    async def make_whole(self, silo: str, update: IncomingUpdate) -> None:
        """A file needs no larger buffer to be decoded."""


def _decode(codec: str, layout: Layout, sent: EncryptedFile, decoded: EncryptedFile) -> float:
    plain = zstd.INSIDE.get(codec, codec)
    decode = partial(codecs.decode_stream, plain, layout, write=decoded.append)
    sent.rewind()
    if plain == codec:
        return decode(sent.read_into)
    with zstd.inflating(sent.read_into, sent.length, codecs.encoded_length(plain, layout)) as read_into:
        return decode(read_into)
