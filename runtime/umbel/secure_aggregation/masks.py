"""Masks: streams of AES-256-CTR, read as little-endian 64-bit words, which are added modulo 2^64.

A long number of several words is masked as a whole, with carries: see `umbel.secure_aggregation.carries`.

A masked vector ends with one more word, the sum of its numbers before masking. Sums keep that relation, so it shows
whether exactly the right masks were removed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import numpy as np
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from umbel.aggregation.fixed_point import Words
from umbel.privacy.endorsement import framed
from umbel.secure_aggregation import carries
from umbel.secure_aggregation.carries import LongNumbers

PIECE = 16 * 1024  # words at a time, so that they and the key stream stay in the cache
ZEROS = memoryview(bytes(8 * PIECE))
BETWEEN_CARRIES = 512  # so many masks of 52 bits fit into a limb beside the sum of 128 silos

Signed = tuple[bytes, int]  # a mask's key, and whether the mask is added (1) or subtracted (-1)


def derive(secret: bytes, *purpose: bytes | str) -> bytes:
    return HKDF(hashes.SHA256(), 32, None, framed(*purpose)).derive(secret)


def own_mask(seed: bytes, roll: bytes) -> Signed:
    """``roll``: the digest of the context and of all silos' keys."""
    return derive(seed, "umbel own mask 1", roll), 1


def pair_mask(silo: str, key: X25519PrivateKey, peer: str, peer_key: bytes, roll: bytes) -> Signed:
    """The silo whose name sorts first adds it, and the other one subtracts it. Raises ValueError for an invalid key."""
    shared = key.exchange(X25519PublicKey.from_public_bytes(peer_key))
    return derive(shared, "umbel pair mask 1", roll, *sorted((silo, peer))), 1 if silo < peer else -1


def census_mask(silo: str, peer: str, shared: bytes, roll: bytes) -> Signed:
    """``shared``: the secret of the two seal keys. Unlike a mask key, they are not revealed if a silo drops out."""
    return derive(shared, "umbel census mask 1", roll, *sorted((silo, peer))), 1 if silo < peer else -1


class MaskStreams:
    """The random streams that mask one vector, part by part. ``long``: its long numbers; the caller carries."""

    def __init__(self, masks: Iterable[Signed], long: Sequence[LongNumbers] = ()) -> None:
        self.offset = 0  # of the next word
        self._long = long
        self._streams = [(Cipher(algorithms.AES(key), modes.CTR(bytes(16))).encryptor(), sign) for key, sign in masks]
        self._random = np.empty(PIECE + 2, np.uint64)  # older versions of cryptography want room for one more block

    def apply(self, words: Words) -> None:
        into = self._random.view(np.uint8).data
        for start in range(0, len(words), PIECE):
            piece = words[start : start + PIECE]
            zeros = ZEROS[: piece.nbytes]
            random = self._random[: len(piece)]
            widths = carries.widths_of(self._long, self.offset, len(piece))
            self.offset += len(piece)
            for stream, sign in self._streams:
                stream.update_into(zeros, into)
                if widths is not None:
                    random &= widths
                (np.add if sign > 0 else np.subtract)(piece, random, out=piece)


def masked(blocks: Iterable[Words], masks: Iterable[Signed], long: Sequence[LongNumbers] = ()) -> Iterator[Words]:
    """Masks the blocks in place, and yields them and then the checksum."""
    streams = MaskStreams(masks, long)
    checksum = np.zeros(1, np.uint64)
    for block in blocks:
        offset = streams.offset
        checksum += np.uint64(carries.checksum(block, long, offset))
        streams.apply(block)
        carries.carry(block, long, offset)
        yield block
    streams.apply(checksum)
    yield checksum


def unmask(total: Words, masks: Sequence[Signed], long: Sequence[LongNumbers] = ()) -> bool:
    """Removes masks from a sum of masked vectors. Returns whether its checksum is right."""
    for first in range(0, len(masks), BETWEEN_CARRIES):
        MaskStreams(((key, -sign) for key, sign in masks[first : first + BETWEEN_CARRIES]), long).apply(total)
        carries.carry(total, long)
    return carries.checksum(total[:-1], long) == int(total[-1])
