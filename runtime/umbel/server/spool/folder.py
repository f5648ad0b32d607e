"""Creates the spool's files. They have no names, so the kernel frees them when the server ends, however it ends."""

import mmap
import os
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import IO

import numpy as np

from umbel.aggregation.query import Bytes
from umbel.server.spool.encrypted_file import PIECE_BYTES, EncryptedFile


class SpoolFolder:
    """The folder in the server's state directory that holds the spool.

    The folder is emptied first, because a killed server may have left a download of the initial model in it.

    Attributes:
        failed: Called, from any thread, with each error that loses an update.
    """

    def __init__(self, path: Path) -> None:
        shutil.rmtree(path, ignore_errors=True)
        path.mkdir(parents=True, exist_ok=True)
        self.path = path
        self.failed: Callable[[OSError], object] = lambda error: None

    def encrypted(self, length: int) -> EncryptedFile:
        """Returns an empty file for an update of ``length`` bytes."""
        return EncryptedFile(length, self._reserved, self.failed)

    def mapped(self, length: int) -> Bytes:
        """Returns zeros in a mapped file, which is not encrypted: use it only for what a checkpoint holds too. Raises
        OSError."""
        try:
            with self._reserved(max(1, length)) as file:
                return np.frombuffer(mmap.mmap(file.fileno(), 0), np.uint8)[:length]
        except OSError as error:
            fault = f"{self.path} cannot take another {length:,} bytes ({error.strerror})"
            raise OSError(error.errno, f"spec.server.spool: {fault}; free up space on its volume") from None

    def _reserved(self, length: int) -> IO[bytes]:
        """Allocates all blocks at once. A mapped file that met a full disk later would end the process by SIGBUS."""
        file = tempfile.TemporaryFile(dir=self.path, buffering=0)  # noqa: SIM115 - the caller closes it
        try:
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(file.fileno(), 0, length)
            else:  # macOS
                while file.tell() < length:
                    file.write(bytes(min(PIECE_BYTES, length - file.tell())))
                file.seek(0)
        except OSError:
            file.close()
            raise
        return file
