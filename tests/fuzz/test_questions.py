"""The packed questions that a silo gets from a job's program."""

import json

import numpy as np
from fuzz.harness import EDITS, JSON, damage, harness
from hypothesis import example, given
from hypothesis import strategies as st

from umbel.core.questions.packing import pack, unpack

VALID = pack({"beta": np.eye(2), "levels": np.array(["a", "bc"]), "more": [1, None, {"rows": np.arange(3) > 0}]})
DTYPES = st.sampled_from(["<f8", "|b1", "<U1", "<U0", "<U99999999", "O", "a", "(2,)i4", "i4,i4", "1i4", "g"]) | JSON
SHAPES = st.lists(st.sampled_from([0, 1, 2, -1, 2**31, 2**63, 1.0, True, "a", [0]]), max_size=4) | JSON


def check(packed: bytes) -> None:
    try:
        values = unpack(packed)
    except ValueError:
        return
    assert len(pack(values)) <= 8 * len(packed)


@harness
@given(EDITS)
def test_damaged_questions(edits) -> None:
    check(damage(VALID, edits))


@harness
@given(DTYPES, SHAPES, st.sampled_from([0, 1, 4, 8, 16]))
@example("a", [1], 1)
def test_descriptions_of_arrays(dtype, shape, length) -> None:
    text = json.dumps({"x": {"$array": [dtype, shape]}}).encode()
    check(len(text).to_bytes(8, "little") + text + b"\xff" * length)
