"""The answer to a question as a flat vector of 64-bit words, which are only ever added modulo 2^64.

An integer is one word. A float64 is six signed limbs of 52 bits, each in a word, with the unit 2^-156. Limbs are added
without carries, and the server joins them and rounds once. So a sum is exact and does not depend on the silos' order.

Limbs are digits in base 2^52: three for the fraction, and three for the integer part. From the lowest on, 2.5 has the
limbs (0, 0, 2^51, 2, 0, 0). An array has the lowest limbs of all its values first.
"""

import json
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.errors import UmbelError

Words = NDArray[np.uint64]

LIMBS = 6
LIMB_BITS = 52
UNIT_BITS = 156
LARGEST = 2.0 ** (LIMBS * LIMB_BITS - UNIT_BITS)
INTEGER = "int64"
FLOAT = "float64"
MAX_ENTRIES = 4096
MAX_NAME = 200
MAX_WORDS = 1 << 25  # 256 MiB
MAX_DIMENSIONS = 16


class Unencodable(UmbelError, ValueError):
    """An answer cannot be encoded as integers. The message contains no value from the answer.

    Args:
        reason: An error code for the hub.
        name: The entry of the answer that cannot be encoded.
    """

    def __init__(self, reason: str, name: str, fault: str) -> None:
        super().__init__(f"{name} {fault}")
        self.reason = reason


@dataclass(frozen=True, slots=True)
class FormEntry:
    """The name, type and shape of one array in an answer."""

    name: str
    type: str
    shape: tuple[int, ...]

    @property
    def words(self) -> int:
        return math.prod(self.shape) * (LIMBS if self.type == FLOAT else 1)

    def __str__(self) -> str:
        return f"{self.type}{list(self.shape) or ''}"


@dataclass(frozen=True, slots=True)
class Form:
    """The names, types and shapes of an answer, sorted by name."""

    entries: tuple[FormEntry, ...]

    @property
    def words(self) -> int:
        return sum(entry.words for entry in self.entries)

    @property
    def text(self) -> str:
        return json.dumps([[entry.name, entry.type, entry.shape] for entry in self.entries], separators=(",", ":"))

    @classmethod
    def from_text(cls, text: str) -> Form:
        """Parses and validates a form's JSON text.

        Raises:
            ValueError: The text is not a valid form, or exceeds the size limits.
        """
        try:
            form = cls(tuple(FormEntry(name, kind, tuple(shape)) for name, kind, shape in json.loads(text)))
        except (TypeError, RecursionError) as error:
            raise ValueError(f"invalid answer form ({error})") from None
        if not all(map(_is_valid, form.entries)) or len(form.entries) > MAX_ENTRIES or form.words > MAX_WORDS:
            raise ValueError("invalid answer form")
        return form

    def difference(self, other: Form) -> tuple[str, str, str]:
        """Returns the first name at which two unequal forms differ, and what each has there."""
        mine, theirs = ({entry.name: str(entry) for entry in form.entries} for form in (self, other))
        name = min((name for name in mine | theirs if mine.get(name) != theirs.get(name)), default="")
        return name, mine.get(name, "nothing"), theirs.get(name, "nothing")


def _is_valid(entry: FormEntry) -> bool:
    has_valid_shape = len(entry.shape) <= MAX_DIMENSIONS and all(
        type(size) is int and 0 <= size <= MAX_WORDS for size in entry.shape
    )
    return isinstance(entry.name, str) and entry.type in (INTEGER, FLOAT) and has_valid_shape


def encode(answer: object, silos: int) -> tuple[Form, Words]:
    """Encodes one of ``silos`` answers that will be added. Raises Unencodable."""
    if not isinstance(answer, Mapping) or not all(isinstance(name, str) for name in answer):
        raise Unencodable("InvalidAnswer", "the answer", "is not a dict of numbers and arrays by name")
    arrays = {name: _to_array(name, answer[name]) for name in sorted(answer)}
    form = Form(
        tuple(
            FormEntry(name, FLOAT if array.dtype.kind == "f" else INTEGER, array.shape)
            for name, array in arrays.items()
        )
    )
    if any(len(name) > MAX_NAME for name in arrays):
        raise Unencodable("InvalidAnswer", "the answer", f"has a name of more than {MAX_NAME} characters")
    if len(arrays) > MAX_ENTRIES or form.words > MAX_WORDS:
        fault = f"has more than {MAX_ENTRIES} entries or {MAX_WORDS >> 17} MiB; an integer takes 8 bytes, a float 48"
        raise Unencodable("AnswerTooLarge", "the answer", fault)
    words = np.empty(form.words, np.int64)
    start = 0
    for entry in form.entries:
        part = words[start : start + entry.words]
        values = arrays[entry.name].reshape(-1)
        if entry.type == FLOAT:
            # A word has room for the limbs of 2^11 answers, and a job has at most 1,000 silos.
            _split_into_limbs(entry.name, values, part.reshape(LIMBS, values.size))
        elif values.size and max(int(values.max()), -int(values.min())) >= 2**63 // silos:
            raise Unencodable("OutOfRange", entry.name, "is too large for a sum in int64; use floats")
        else:
            part[:] = values
        start += entry.words
    return form, words.view(np.uint64)


def _to_array(name: str, value: object) -> NDArray[Any]:
    if isinstance(value, int) and abs(value) >= 2**63:
        raise Unencodable("OutOfRange", name, "is too large for a sum in int64; use floats")
    try:
        array = np.asarray(value)
    except ValueError, TypeError:
        array = np.asarray(None)  # an array of objects, which is refused below
    if array.dtype.kind not in "biuf" or array.ndim > MAX_DIMENSIONS or np.ma.is_masked(value):
        raise Unencodable("InvalidAnswer", name, "is not a number or an array of numbers")
    return array


def _split_into_limbs(name: str, values: NDArray[Any], limbs: NDArray[np.int64]) -> None:
    rest = values.astype(np.float64)
    if not np.isfinite(rest).all():
        raise Unencodable("NotFinite", name, "contains NaN or infinity")
    if rest.size and np.abs(rest).max() >= LARGEST:
        raise Unencodable("OutOfRange", name, f"contains a magnitude above {LARGEST:.0e}; scale it down")
    # Each step is exact, since the units are powers of two. What is left below the lowest unit is dropped.
    for limb in reversed(range(LIMBS)):
        unit = 2.0 ** (limb * LIMB_BITS - UNIT_BITS)
        digits = np.trunc(rest / unit)
        limbs[limb] = digits
        rest -= digits * unit


def decode(form: Form, words: Words) -> dict[str, NDArray[Any]]:
    """Returns the arrays of a sum of encoded answers. Those of integers are views of ``words``."""
    signed = words.view(np.int64)
    start = 0
    arrays = {}
    for entry in form.entries:
        part = signed[start : start + entry.words]
        values = _join_limbs(part.reshape(LIMBS, entry.words // LIMBS)) if entry.type == FLOAT else part
        arrays[entry.name] = values.reshape(entry.shape)
        start += entry.words
    return arrays


def _join_limbs(limbs: NDArray[np.int64]) -> NDArray[Any]:
    exact = np.zeros(limbs.shape[1], object)  # of Python's integers, which cannot overflow
    for limb in range(LIMBS):
        if limbs[limb].any():
            exact += limbs[limb].astype(object) << (limb * LIMB_BITS)
    return np.asarray(exact / 2**UNIT_BITS, np.float64)  # Python rounds the quotient of two integers correctly
