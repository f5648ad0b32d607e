"""The published vectors are current, and follow from docs/reference/secure-aggregation-protocol.md alone."""

import hashlib
import hmac
import json
import math
import runpy
import struct
from fractions import Fraction
from pathlib import Path
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

ROOT = Path(__file__).parents[3]
VECTORS = json.loads((ROOT / "docs/protocol/vectors/secure-aggregation.json").read_text())
ROLL = bytes.fromhex(VECTORS["roll"])


def joined(*parts: bytes) -> bytes:
    """F in the protocol's notation."""
    return b"".join(struct.pack(">I", len(it)) + it for it in parts)


def key(secret: bytes, *info: bytes) -> bytes:
    """K in the protocol's notation: HKDF, written out."""
    return hmac.digest(hmac.digest(bytes(32), secret, "sha256"), joined(*info) + b"\x01", "sha256")


def agreed(which: str, peer: str) -> bytes:
    """Returns the secret that silo b shares with a peer, from their mask keys or their seal keys."""
    own, other = (
        X25519PrivateKey.from_private_bytes(bytes.fromhex(VECTORS["secrets"][it][which])) for it in ("b", peer)
    )
    return own.exchange(other.public_key())


def test_they_are_current() -> None:
    assert runpy.run_path(str(ROOT / "hack/maskvectors.py"))["vectors"]() == VECTORS, "run hack/maskvectors.py --write"


def test_digests_and_shares() -> None:
    listed = [part for silo, it in VECTORS["keys"].items() for part in (silo.encode(), bytes.fromhex(it))]
    assert hashlib.sha256(joined(bytes.fromhex(VECTORS["begin"]), *listed)).digest() == ROLL
    lines = "\nw float32 2 0\nmean float32 1 1\nw float32 0\nmean float32 8\n"
    assert hashlib.sha256(lines.encode()).hexdigest() == VECTORS["layout"]
    one, two, three = (int(it, 16) for it in VECTORS["shares"])
    # The Lagrange coefficients of the points 1, 2 and 3 are 3, −3 and 1.
    assert (3 * one - 3 * two + three) % (2**256 + 297) == int(VECTORS["their secret"], 16) == 7
    cipher = AESGCM(key(agreed("seal key", "a"), b"umbel shares 1", ROLL, b"b", b"a"))
    assert cipher.decrypt(bytes(12), bytes.fromhex(VECTORS["66 zeros, sealed by b for a"]), None) == bytes(66)


def test_words_and_masks() -> None:
    trained = struct.unpack("2f", struct.pack("2f", 0.5, -0.001))
    share_of_weight = 30 / 100
    rescale = 8 / 5  # b has done 5 of 8 steps
    words = [round(value * (share_of_weight * rescale) / 2.0 ** (12 - 51)) for value in trained]
    digits = [-(math.floor(Fraction(1234.5) / Fraction(2) ** (24 * at)) % 2**24) for at in range(5, -8, -1)]
    words += [digit * 30 * 2 ** (37 - 7) for digit in digits]
    words += [1, 8, 1]  # the work was partial, 8 steps were planned, and that was known
    assert list(map(str, words)) == VECTORS["b's words"]
    words.append(sum(words))  # the checksum
    for sign, secret in (
        (1, key(bytes.fromhex(VECTORS["secrets"]["b"]["seed"]), b"umbel own mask 1", ROLL)),
        (-1, key(agreed("mask key", "a"), b"umbel pair mask 1", ROLL, b"a", b"b")),
        (1, key(agreed("mask key", "c"), b"umbel pair mask 1", ROLL, b"b", b"c")),
    ):
        stream = Cipher(algorithms.AES(secret), modes.CTR(bytes(16))).encryptor().update(bytes(8 * len(words)))
        words = [
            (it + sign * mask) % 2**64 for it, (mask,) in zip(words, struct.iter_unpack("<Q", stream), strict=True)
        ]
    assert struct.pack(f"<{len(words)}Q", *words).hex() == VECTORS["b's masked vector"]
    limbs = map(int, VECTORS["-0.1 as an exact number"])
    assert sum(limb << 52 * place for place, limb in enumerate(limbs)) == Fraction(-0.1) * 2**1074


class Number(NamedTuple):
    value: int
    indices: list[int]  # of its limbs in the vector, from the lowest on
    bits: int = 64  # of each limb but the highest


def with_carries(numbers: list[Number]) -> str:
    """Masks a vector as silo b."""
    length = sum(len(number.indices) for number in numbers)
    checksum = Number(sum(number.value for number in numbers), [length])
    streams = [
        (sign, Cipher(algorithms.AES(secret), modes.CTR(bytes(16))).encryptor().update(bytes(8 * length + 8)))
        for sign, secret in (
            (1, key(bytes.fromhex(VECTORS["secrets"]["b"]["seed"]), b"umbel own mask 1", ROLL)),
            (-1, key(agreed("mask key", "a"), b"umbel pair mask 1", ROLL, b"a", b"b")),
            (1, key(agreed("mask key", "c"), b"umbel pair mask 1", ROLL, b"b", b"c")),
        )
    ]
    words = [0] * (length + 1)
    for value, indices, bits in [*numbers, checksum]:
        limbs = [(index, bits * n, 2 ** (64 if index == indices[-1] else bits)) for n, index in enumerate(indices)]
        mask = sum(
            sign * (struct.unpack_from("<Q", stream, 8 * index)[0] % modulus << shift)
            for sign, stream in streams
            for index, shift, modulus in limbs
        )
        for index, shift, modulus in limbs:
            words[index] = ((value + mask) >> shift) % modulus
    return struct.pack(f"<{len(words)}Q", *words).hex()


def test_masks_with_carries() -> None:
    wanted = VECTORS["with carries, under the same masks"]
    words = list(map(int, VECTORS["b's words"]))
    buffer = int(Fraction(-1234.5) * 30 * 2 ** (37 - 7) * 2 ** (24 * 7))
    # The buffer's 13 limbs lie between the two trained values and the three counts.
    update = [Number(words[index], [index]) for index in (0, 1, 15, 16, 17)]
    update.append(Number(buffer, list(range(14, 1, -1)), bits=24))
    assert with_carries(update) == wanted["b's masked vector"]
    exact = Number(int(Fraction(-0.1) * 2**1074), list(range(42)), bits=52)
    assert with_carries([exact]) == wanted["-0.1 as a masked exact number"]
    # After one integer, the limbs of the two floats alternate.
    sums = wanted["an answer"]["sums"]
    floats = [Number(int(value * 2**156), list(range(1 + n, 13, 2)), bits=52) for n, value in enumerate(sums)]
    assert with_carries([Number(7, [0]), *floats]) == wanted["its masked words"]


def test_census() -> None:
    wanted = VECTORS["a census of f1 and loss; b has only f1, as f1:macro of 16 classes"]
    kind = [int.from_bytes(it, "little") for it in (b"f1:macr", b"o", b"", b"", b"")]
    words = [1, *kind, int.from_bytes(hashlib.sha256(b"f1:macro").digest()[:8], "little"), *[0] * (6 + 13)]
    for sign, peer, pair in ((-1, "a", (b"a", b"b")), (1, "c", (b"b", b"c"))):
        secret = key(agreed("seal key", peer), b"umbel census mask 1", ROLL, *pair)
        stream = Cipher(algorithms.AES(secret), modes.CTR(bytes(16))).encryptor().update(bytes(8 * 26))
        words = [(it + sign * mask) % 2**64 for it, mask in zip(words, struct.unpack("<26Q", stream), strict=True)]
    entry = struct.pack("<26Q", *words)
    assert entry.hex() == wanted["b's masked entry"]
    cipher = AESGCM(key(agreed("seal key", "a"), b"umbel shares 1", ROLL, b"b", b"a"))
    assert cipher.decrypt(bytes(12), bytes.fromhex(wanted["66 zeros, sealed by b for a"]), entry) == bytes(66)
