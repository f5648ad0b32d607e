"""Sums of encoded answers are exact."""

import json
import math
import struct
from fractions import Fraction
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from umbel.aggregation.fixed_point import Form, Unencodable, decode, encode
from umbel.core.questions.answering import Answer
from umbel.core.questions.packing import pack, unpack


@pytest.mark.parametrize("silos", [1, 4, 1000])
def test_floats_equal_fsum_also_under_masks_that_cancel(silos: int) -> None:
    random = np.random.default_rng(silos)
    values = random.normal(size=(silos, 40)) * 10.0 ** random.integers(-20, 45, (silos, 40))
    values[:, 0] = 9e46
    masks = random.integers(0, 2**64, (silos, 240), np.uint64)
    encoded = [encode({"x": row}, silos) for row in values]
    masked = np.array([words for _, words in encoded]) + masks - np.roll(masks, 1, axis=0)
    total = decode(encoded[0][0], random.permutation(masked).sum(0, dtype=np.uint64))
    assert total["x"].tolist() == [math.fsum(column) for column in values.T]


def test_types_and_shapes_survive_the_wire() -> None:
    table = np.arange(6, dtype=">i2").reshape(2, 3).T
    sent = Answer(*encode({"é": table, "yes": True, "none": np.zeros((0, 2)), "x": np.float32(-0.5)}, 3))
    got = Answer.from_bytes(sent.to_bytes())
    assert {name: (it.dtype.name, it.shape, it.tolist()) for name, it in decode(got.form, got.words).items()} == {
        "é": ("int64", (3, 2), [[0, 3], [1, 4], [2, 5]]),
        "yes": ("int64", (), 1),
        "none": ("float64", (0, 2), []),
        "x": ("float64", (), -0.5),
    }
    with pytest.raises(ValueError, match="length"):
        Answer.from_bytes(sent.to_bytes()[:-8])


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (math.nan, "NotFinite"),
        ([1, -math.inf], "NotFinite"),
        (1e47, "OutOfRange"),
        (2**61, "OutOfRange"),
        (-(2**63), "OutOfRange"),
        (10**30, "OutOfRange"),
        (np.array([2**64 - 1], np.uint64), "OutOfRange"),
        ("text", "InvalidAnswer"),
        (None, "InvalidAnswer"),
        ([[1], [1, 2]], "InvalidAnswer"),
        (np.ma.masked_equal([1, 2], 1), "InvalidAnswer"),
        (np.broadcast_to(0.0, (6_000_000,)), "AnswerTooLarge"),
    ],
)
def test_what_cannot_be_added_is_refused(value: Any, reason: str) -> None:
    with pytest.raises(Unencodable) as raised:
        encode({"x": value}, 4)
    assert raised.value.reason == reason


@pytest.mark.parametrize("text", ["", "1", '[["a","int8",[]]]', '[["a","int64",[-1]]]', '[[1,"int64",[]]]', "[[]]"])
def test_a_damaged_form_is_a_value_error(text: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        Form.from_text(text)


def test_a_payload_keeps_nested_arrays() -> None:
    packed = pack({"a": [np.eye(2, dtype=np.float32)[::-1], {"b": np.array(["x", "yz"])}], "c": (np.int8(1), None)})
    got = unpack(packed)
    assert (got["a"][0].dtype, got["a"][0].tolist()) == (np.float32, [[0, 1], [1, 0]])
    assert (got["a"][1]["b"].tolist(), got["c"]) == (["x", "yz"], [1, None])
    for length in range(len(packed)):
        with pytest.raises(ValueError, match=r"."):
            unpack(packed[:length])


def test_the_published_vector_is_what_the_protocol_page_describes() -> None:
    vectors = json.loads((Path(__file__).parents[3] / "docs/protocol/vectors/version-1.json").read_text("utf-8"))
    payload, answer = (bytes.fromhex(vectors["question"][it]["bytes"]) for it in ("payload", "answer"))
    end = 8 + int.from_bytes(payload[:8], "little")
    assert json.loads(payload[8:end]) == {"step": 0, "edges": {"$array": ["<f8", [2]]}}
    assert struct.unpack("<2d", payload[end:]) == (0.5, 2.0)
    end = 8 + int.from_bytes(answer[:8], "little")
    assert json.loads(answer[8:end]) == [["rows", "int64", []], ["sums", "float64", [2]]]
    rows, *words = struct.unpack("<13q", answer[end:])
    sums = [Fraction(sum(word << 52 * run for run, word in enumerate(words[at::2])), 2**156) for at in (0, 1)]
    assert {"rows": rows, "sums": sums} == vectors["question"]["answer"]["values"]
