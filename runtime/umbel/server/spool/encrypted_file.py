"""Keeps one update on a disk, in a form that only this process can read."""

import contextlib
import errno
import os
import secrets
from collections.abc import Callable
from typing import IO

import xxhash
from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes

from umbel.aggregation.query import Bytes
from umbel.aggregation.spooled_sum import SpoolError

PIECE_BYTES = 256 * 1024  # stays in the CPU's cache between the cipher and the kernel


class EncryptedFile:
    """A `SpooledUpdate` in a file, encrypted by AES-256-CTR under a key that exists only in this object.

    The file is only appended to, and the key belongs to no other file, so no part of the key stream is used twice. One
    thread at a time may use it.

    Args:
        length: The number of bytes that will be appended.
        create: Returns a new file with room for so many bytes. The first `append` calls it.
        failed: Is told of each error of the disk.
    """

    def __init__(self, length: int, create: Callable[[int], IO[bytes]], failed: Callable[[OSError], object]) -> None:
        self.length = length
        self.digest = xxhash.xxh3_128()  # of the plain bytes that were appended
        self._create = create
        self._failed = failed
        self._file: IO[bytes] | None = None
        cipher = Cipher(algorithms.AES256(secrets.token_bytes(32)), modes.CTR(bytes(16)))
        self._cipher: Cipher[modes.CTR] | None = cipher
        self._encryptor: CipherContext | None = cipher.encryptor()
        self._decryptor: CipherContext | None = None
        self._position = 0
        self._read_digest = xxhash.xxh3_128()

    def append(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypts ``data`` and appends it to the file.

        Raises:
            SpoolError: The write failed. The file is then erased.
        """
        assert self._encryptor is not None, "nothing is added to an erased update"
        plain = memoryview(data)
        encrypted = memoryview(bytearray(min(len(data), PIECE_BYTES)))
        try:
            self._file = self._file or self._create(self.length)
            for start in range(0, len(plain), PIECE_BYTES):
                piece = plain[start : start + PIECE_BYTES]
                self.digest.update(piece)
                rest = encrypted[: self._encryptor.update_into(piece, encrypted)]
                while rest:
                    rest = rest[os.write(self._file.fileno(), rest) :]
        except OSError as error:
            raise self._lost(error) from None

    def rewind(self) -> None:
        assert self._cipher is not None, "an erased update is not read"
        self._decryptor = self._cipher.decryptor()
        self._position = 0
        self._read_digest.reset()

    def read_into(self, buffer: Bytes) -> None:
        """Reads and decrypts the next bytes. After the last byte, checks that the disk returned what was written.

        Raises:
            SpoolError: The read or the check failed.
        """
        assert self._decryptor is not None, "`rewind` comes first"
        assert self._file is not None, "an update is not empty"
        try:
            encrypted = os.pread(self._file.fileno(), len(buffer), self._position)
        except OSError as error:
            raise self._lost(error) from None
        self._position += self._decryptor.update_into(encrypted, buffer.data)
        self._read_digest.update(buffer.data)
        changed = self._position == self.length and self._read_digest.digest() != self.digest.digest()
        if changed or len(encrypted) < len(buffer):
            raise self._lost(OSError(errno.EIO, "an update has changed on the disk"))

    def erase(self) -> None:
        self._cipher = None
        self._encryptor = None
        self._decryptor = None
        for digest in (self.digest, self._read_digest):  # each buffers the last 256 bytes that it got
            digest.reset()
            digest.update(bytes(256))
        file = self._file
        self._file = None
        if file is not None:
            with contextlib.suppress(OSError):  # NFS reports a failed write here, which no longer matters
                file.close()

    def _lost(self, error: OSError) -> SpoolError:
        self.erase()
        self._failed(error)
        return SpoolError(error.strerror)
