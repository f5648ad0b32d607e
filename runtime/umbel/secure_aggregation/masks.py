"""Masks: streams of AES-256-CTR, read as little-endian 64-bit words, which are added modulo 2^64.

A long number of several words is masked as a whole, with carries: see `umbel.secure_aggregation.carries`.

A masked vector ends with one more word, the sum of its numbers before masking. Sums keep that relation, so it shows
whether exactly the right masks were removed.

An example modulo 100: the silos a and b have the values 3 and 4, the own masks 50 and 81, and the pair mask 62. Then a
sends 3 + 50 + 62 = 15, and b sends 4 + 81 − 62 = 23. The server adds them, later learns the own masks, and gets
38 − 50 − 81 = 7.
"""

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

CHUNK_WORDS = 16 * 1024  # words that are masked at a time, so that they and the key stream stay in the cache
ZEROS = memoryview(bytes(8 * CHUNK_WORDS))
MAX_MASKS_PER_CARRY = 512  # so many masks of 52 bits fit into a limb beside the sum of 128 silos

Mask = tuple[bytes, int]  # the key of its stream, and its sign: whether it is added (1) or subtracted (-1)


def derive_key(secret: bytes, *purpose: bytes | str) -> bytes:
    return HKDF(hashes.SHA256(), 32, None, framed(*purpose)).derive(secret)


def derive_own_mask(seed: bytes, roll: bytes) -> Mask:
    """Returns the mask that still hides a silo's vector if the server calls it a dropout, and learns its pair masks.

    Args:
        roll: The digest of the context and of all silos' keys.
    """
    return derive_key(seed, "umbel own mask 1", roll), 1


def derive_pair_mask(silo: str, key: X25519PrivateKey, peer: str, peer_key: bytes, roll: bytes) -> Mask:
    """The silo whose name sorts first adds it, and the other one subtracts it. Raises ValueError for an invalid key."""
    shared_secret = key.exchange(X25519PublicKey.from_public_bytes(peer_key))
    return derive_key(shared_secret, "umbel pair mask 1", roll, *sorted((silo, peer))), 1 if silo < peer else -1


def derive_census_mask(silo: str, peer: str, shared_secret: bytes, roll: bytes) -> Mask:
    """Returns the mask that two silos share for their census entries.

    Args:
        shared_secret: The secret of the two seal keys. Unlike a mask key, a seal key is not revealed if its silo drops
            out.
    """
    return derive_key(shared_secret, "umbel census mask 1", roll, *sorted((silo, peer))), 1 if silo < peer else -1


class MaskStreams:
    """The random streams that mask one vector, part by part."""

    def __init__(self, masks: Iterable[Mask], long_numbers: Sequence[LongNumbers] = ()) -> None:
        self.offset = 0  # of the next word
        self._long_numbers = long_numbers
        self._streams = [(Cipher(algorithms.AES(key), modes.CTR(bytes(16))).encryptor(), sign) for key, sign in masks]
        # Older versions of cryptography want room for one more block of AES.
        self._random = np.empty(CHUNK_WORDS + 2, np.uint64)

    def apply(self, words: Words) -> None:
        """Adds all masks to the vector's next words, in place. The caller has to propagate the carries."""
        random_bytes = self._random.view(np.uint8).data
        for start in range(0, len(words), CHUNK_WORDS):
            chunk = words[start : start + CHUNK_WORDS]
            zeros = ZEROS[: chunk.nbytes]
            random = self._random[: len(chunk)]
            usable_bits = carries.find_usable_bits(self._long_numbers, self.offset, len(chunk))
            self.offset += len(chunk)
            for stream, sign in self._streams:
                # Encrypting zeros gives the key stream itself. It lands in ``random``, which is the same memory.
                stream.update_into(zeros, random_bytes)
                if usable_bits is not None:
                    random &= usable_bits
                if sign > 0:
                    chunk += random
                else:
                    chunk -= random


def mask_blocks(
    blocks: Iterable[Words], masks: Iterable[Mask], long_numbers: Sequence[LongNumbers] = ()
) -> Iterator[Words]:
    """Masks the blocks of one vector in place, and yields them and then the masked checksum."""
    streams = MaskStreams(masks, long_numbers)
    checksum = np.zeros(1, np.uint64)
    for block in blocks:
        offset = streams.offset
        checksum += np.uint64(carries.checksum(block, long_numbers, offset))
        streams.apply(block)
        carries.carry(block, long_numbers, offset)
        yield block
    streams.apply(checksum)
    yield checksum


def unmask(total: Words, masks: Sequence[Mask], long_numbers: Sequence[LongNumbers] = ()) -> bool:
    """Removes masks from a sum of masked vectors, in place. Returns whether its checksum is right."""
    # Dropouts can leave thousands of masks, which would overflow a limb if all were removed before carrying.
    for first in range(0, len(masks), MAX_MASKS_PER_CARRY):
        negated = [(key, -sign) for key, sign in masks[first : first + MAX_MASKS_PER_CARRY]]
        MaskStreams(negated, long_numbers).apply(total)
        carries.carry(total, long_numbers)
    return carries.checksum(total[:-1], long_numbers) == int(total[-1])
