"""Encoded updates: their length, their error, and that their bytes do not depend on how they are split into pieces."""

import itertools
from collections.abc import Iterator

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from umbel.core import topk_error_feedback
from umbel.core.task_batch import JoinedJob, TrainedBatch
from umbel.tensors.codecs import CODECS, agreed, as_sent, decode, encode, encoded_length, named, usual_error
from umbel.tensors.layout import Layout


def cut(data: np.ndarray, at: list[int]) -> Iterator[memoryview]:
    edges = [0, *sorted(min(place, len(data)) for place in at), len(data)]
    return (data.data[start:stop] for start, stop in itertools.pairwise(edges))


def decoded(codec: str, layout: Layout, encoded: bytes) -> np.ndarray:
    buffer = layout.empty()
    buffer[len(buffer) - len(encoded) :] = np.frombuffer(encoded, np.uint8)
    decode(codec, layout, buffer)
    return buffer


DTYPES = st.sampled_from(["float32", "float64", "float16", "bfloat16", "int64", "uint8"])


@given(
    codec=st.sampled_from(CODECS),
    tensors=st.lists(
        st.tuples(DTYPES, st.sampled_from([1, 7, 8, 255, 256, 1023, 1031, 1032, 3000]), st.booleans()), min_size=1
    ),
    cuts=st.lists(st.integers(0, 30_000), max_size=5),
    seed=st.integers(0, 99),
)
def test_every_layout_survives(codec: str, tensors: list[tuple[str, int, bool]], cuts: list[int], seed: int) -> None:
    layout = Layout.build((f"t{n}", dtype, (size,), buffer) for n, (dtype, size, buffer) in enumerate(tensors))
    layout = layout.update_layout()
    buffer, random = layout.empty(), np.random.default_rng(seed)
    for region in layout.regions:
        region.of(buffer)[:] = random.normal(0, 3, region.count).astype(region.dtype)
    first = max(1, min(cuts, default=1))
    whole = b"".join(encode(codec, layout, cut(buffer, [first])))
    assert len(whole) == encoded_length(codec, layout) <= layout.nbytes
    assert b"".join(encode(codec, layout, cut(buffer, [first, *(first + place for place in cuts)]))) == whole
    back = decoded(codec, layout, whole)
    for region in layout.regions:
        before, after = (region.of(of).astype(np.float64) for of in (buffer, back))
        if region.trained and codec == "topk" and region.count >= 8:
            kept = after != 0
            np.testing.assert_allclose(after[kept], before[kept], rtol=2**-7)
            assert kept.sum() <= -(-region.count // 16) + 1
            assert kept[np.abs(before).argmax()]
        elif region.trained:
            step = np.abs(before).max() / {"int8": 127, "int4": 14}.get(codec[:4], 256)
            assert np.abs(after - before).max() <= step * 1.01 + np.abs(before).max() / 256  # rounded to halves
        else:
            np.testing.assert_array_equal(before, after)


def test_what_topk_leaves_out_comes_with_later_updates() -> None:
    layout = Layout.of({"w": np.zeros(3000, np.float32), "n": np.zeros(5, np.int64)}).update_layout()
    update, total = layout.empty(), np.zeros(3000)
    update[:] = 0
    values = layout.views(update)["w"]
    values[:] = np.random.default_rng(1).normal(size=3000)
    job, trained = JoinedJob("", 0, {}, layout, codec="topk"), TrainedBatch(update, [1], [1], [{}], [False], [{}])
    for _ in range(200):
        sent = update.copy()
        topk_error_feedback.sparsify(job, sent[np.newaxis], trained)
        encoded = b"".join(encode("topk", layout, cut(sent, [64, 4096])))
        total += layout.views(decoded("topk", layout, encoded))["w"]
    assert len(encoded) < layout.nbytes / 15
    np.testing.assert_allclose(total / 200, values, atol=0.3)
    assert np.abs(total / 200 - values).mean() < 0.1


def test_a_place_outside_its_block_is_refused() -> None:
    layout = Layout.of({"w": np.ones(2000, np.float32)})
    encoded = bytearray(b"".join(encode("topk", layout, cut(layout.empty(), []))))
    encoded[0:2] = b"\xff\xff"
    assert np.isnan(decoded("topk", layout, bytes(encoded)).view(np.float32)).sum() == 1


def test_int8_takes_a_quarter_and_has_no_bias() -> None:
    layout = Layout.of({"w": np.zeros(200_000, np.float32)})
    buffer = layout.empty()
    values = buffer.view(np.float32)
    values[:] = 0.3
    values[::1000] = values[-1] = 1.0
    encoded = b"".join(encode("int8", layout, cut(buffer, [])))
    assert len(encoded) == pytest.approx(layout.nbytes / 4, rel=0.005)
    back = decoded("int8", layout, encoded).view(np.float32)
    assert len(np.unique(back)) == 3
    assert back.mean() == pytest.approx(values.mean(), rel=1e-4)


@pytest.mark.parametrize(("codec", "part"), [("int8", 0.011), ("bfloat16", 0.0017), ("topk", 0.0)])
def test_the_estimated_error_is_near_the_true_one(codec: str, part: float) -> None:
    layout = Layout.build([("w", "float32", (50_000,), False), ("v", "float64", (5_000,), False)])
    buffer, random = layout.empty(), np.random.default_rng(3)
    for region in layout.regions:
        region.of(buffer)[:] = random.normal(0, 0.01, region.count) * np.exp(random.normal(0, 0.3, region.count))
    before = buffer.copy()
    squares = as_sent(codec, layout, buffer)
    error = sum(float(np.square(r.of(buffer) - r.of(before), dtype=np.float64).sum()) for r in layout.regions)
    assert squares == pytest.approx(error if part else 0.0, rel=0.1)
    assert usual_error(codec) == pytest.approx(part, rel=0.1)


def test_values_that_are_not_finite_stay_so() -> None:
    layout = Layout.of({"w": np.zeros(5000, np.float32)})
    buffer = layout.empty()
    for wrong in (np.nan, np.inf, -np.inf):
        buffer.view(np.float32)[1234] = wrong
        for codec in CODECS:
            back = decoded(codec, layout, b"".join(encode(codec, layout, cut(buffer, []))))
            assert not np.isfinite(back.view(np.float32)).all()


def test_one_tensor_never_sets_the_int8_scale_of_another() -> None:
    random = np.random.default_rng(0)
    arrays = {
        "large": random.uniform(-200, 200, 300).astype(np.float32),
        "small": random.uniform(-0.1, 0.1, 1500).astype(np.float32),
        "few": np.geomspace(1e-6, 1e3, 255, dtype=np.float32),
    }
    layout = Layout.of(arrays)
    buffer = layout.empty()
    views = layout.views(buffer)
    for name, values in arrays.items():
        views[name][:] = values
    as_sent(named("Int8"), layout, buffer)
    for name, step in {"large": 200 / 127, "small": 0.1 / 127, "few": 0}.items():
        assert np.abs(views[name] - arrays[name]).max() <= step
    assert encoded_length(named("Int8"), layout) == (300 + 4) + (1500 + 2 * 4) + 255 * 4


@pytest.mark.parametrize(
    ("features", "size", "codec"), [(["int8-tensors"], 256, "int8-tensors"), ([], 256, "int8"), ([], 255, "")]
)
def test_a_client_is_offered_an_int8_that_it_knows(features: list[str], size: int, codec: str) -> None:
    assert agreed(named("Int8"), features, Layout.of({"w": np.zeros(size, np.float32)})) == codec
