"""The published vectors are current, and follow from docs/reference/secure-aggregation-protocol.md alone."""

from __future__ import annotations

import hashlib
import hmac
import json
import math
import runpy
import struct
from fractions import Fraction
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

ROOT = Path(__file__).parents[3]
VECTORS = json.loads((ROOT / "docs/protocol/vectors/secure-aggregation.json").read_text())
ROLL = bytes.fromhex(VECTORS["roll"])


def joined(*parts: bytes) -> bytes:
    return b"".join(struct.pack(">I", len(it)) + it for it in parts)


def key(secret: bytes, *info: bytes) -> bytes:
    return hmac.digest(hmac.digest(bytes(32), secret, "sha256"), joined(*info) + b"\x01", "sha256")


def agreed(which: str, peer: str) -> bytes:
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
    assert (3 * one - 3 * two + three) % (2**256 + 297) == int(VECTORS["their secret"], 16) == 7
    cipher = AESGCM(key(agreed("seal key", "a"), b"umbel shares 1", ROLL, b"b", b"a"))
    assert cipher.decrypt(bytes(12), bytes.fromhex(VECTORS["66 zeros, sealed by b for a"]), None) == bytes(66)


def test_words_and_masks() -> None:
    trained = struct.unpack("2f", struct.pack("2f", 0.5, -0.001))
    words = [round(value * (30 / 100 * (8 / 5)) / 2.0 ** (12 - 51)) for value in trained]
    digits = [-(math.floor(Fraction(1234.5) / Fraction(2) ** (24 * at)) % 2**24) for at in range(5, -8, -1)]
    words += [*(digit * 30 * 2 ** (37 - 7) for digit in digits), 1, 8, 1]
    assert list(map(str, words)) == VECTORS["b's words"]
    words.append(sum(words))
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


def with_carries(numbers: list[tuple[int, list[int], int]]) -> str:
    """Masks a vector. Each number has its value, the places of its limbs from the lowest on, and their bits."""
    length = sum(len(places) for _, places, _ in numbers)
    numbers = [*numbers, (sum(value for value, _, _ in numbers), [length], 64)]
    streams = [
        (sign, Cipher(algorithms.AES(secret), modes.CTR(bytes(16))).encryptor().update(bytes(8 * length + 8)))
        for sign, secret in (
            (1, key(bytes.fromhex(VECTORS["secrets"]["b"]["seed"]), b"umbel own mask 1", ROLL)),
            (-1, key(agreed("mask key", "a"), b"umbel pair mask 1", ROLL, b"a", b"b")),
            (1, key(agreed("mask key", "c"), b"umbel pair mask 1", ROLL, b"b", b"c")),
        )
    ]
    words = [0] * (length + 1)
    for value, places, bits in numbers:
        limbs = [(place, bits * n, 2 ** (64 if place == places[-1] else bits)) for n, place in enumerate(places)]
        mask = sum(
            sign * (struct.unpack_from("<Q", stream, 8 * place)[0] % size << shift)
            for sign, stream in streams
            for place, shift, size in limbs
        )
        for place, shift, size in limbs:
            words[place] = (value + mask >> shift) % size
    return struct.pack(f"<{len(words)}Q", *words).hex()


def test_masks_with_carries() -> None:
    wanted, words = VECTORS["with carries, under the same masks"], list(map(int, VECTORS["b's words"]))
    buffer = int(Fraction(-1234.5) * 30 * 2 ** (37 - 7) * 2 ** (24 * 7))
    update = [*((words[at], [at], 64) for at in (0, 1, 15, 16, 17)), (buffer, list(range(14, 1, -1)), 24)]
    assert with_carries(update) == wanted["b's masked vector"]
    exact = int(Fraction(-0.1) * 2**1074), list(range(42)), 52
    assert with_carries([exact]) == wanted["-0.1 as a masked exact number"]
    floats = [(int(it * 2**156), list(range(1 + n, 13, 2)), 52) for n, it in enumerate(wanted["an answer"]["sums"])]
    assert with_carries([(7, [0], 64), *floats]) == wanted["its masked words"]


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
