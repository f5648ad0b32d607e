"""The sum is exact and the same in any order. Its memory is reused and keeps nothing of an update."""

from fractions import Fraction
from typing import Any, NamedTuple

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra.numpy import arrays
from numpy.typing import NDArray

from umbel.aggregation.accumulator import BLOCK, Accumulator, rounding_offset
from umbel.common import cores
from umbel.tensors.layout import Layout

SIZE = 5
LAYOUT = Layout.build(
    [
        ("weight", "float32", (SIZE,), False),
        ("scale", "float64", (SIZE,), False),
        ("mean", "float32", (SIZE,), True),
        ("count", "int64", (SIZE,), True),
    ]
)
MAX_ABS = 1024.0

Bytes = NDArray[np.uint8]


class Term(NamedTuple):
    update: Bytes
    weight: float = 1.0
    scale: float = 1.0


def update(**values: Any) -> Bytes:
    buffer = LAYOUT.empty()
    views = LAYOUT.views(buffer)
    for name, value in values.items():
        views[name][...] = value
    return buffer


@st.composite
def updates(draw: st.DrawFn) -> Bytes:
    # Besides any values: the ends of the range, and some that are smaller than one step of the sum.
    wide = st.floats(-MAX_ABS, MAX_ABS) | st.sampled_from([MAX_ABS, -MAX_ABS, 2.0**-43, -(3 * 2.0**-44)])
    narrow = st.floats(-MAX_ABS, MAX_ABS, width=32)
    return update(
        weight=draw(arrays(np.float32, SIZE, elements=narrow)),
        scale=draw(arrays(np.float64, SIZE, elements=wide)),
        mean=draw(arrays(np.float32, SIZE, elements=st.floats(-1e6, 1e6, width=32))),
        count=draw(arrays(np.int64, SIZE, elements=st.integers(-(10**12), 10**12))),
    )


def weights() -> st.SearchStrategy[float]:
    return st.integers(1, 10**9).map(float) | st.floats(1e-3, 1e3)


def summed(folded: list[Term], bound: float, *, into: Accumulator | None = None) -> dict[str, NDArray[np.float64]]:
    accumulator = into or Accumulator(LAYOUT)
    accumulator.reset(weight_bound=bound, trained_bound=MAX_ABS)
    for buffer, weight, scale in folded:
        accumulator.fold(buffer, weight, scale)
    names = [t.name for t in accumulator.layout.tensors]
    return {name: accumulator.mean(index, 0, SIZE).copy() for index, name in enumerate(names)}


def to_bytes(means: dict[str, NDArray[np.float64]]) -> bytes:
    return b"".join(array.tobytes() for array in means.values())


folds = st.lists(st.builds(Term, updates(), weights(), st.floats(-1, 1)), min_size=1, max_size=8)


@given(folds, st.randoms(use_true_random=False), st.floats(1, 100))
def test_no_order_changes_a_bit(folded: list[Term], random: Any, headroom: float) -> None:
    bound = sum(term.weight for term in folded) * headroom
    first = to_bytes(summed(folded, bound))
    random.shuffle(folded)
    assert to_bytes(summed(folded, bound)) == first


def test_no_order_changes_a_bit_if_one_member_has_nearly_all_the_weight() -> None:
    rng = np.random.default_rng(4)
    scales = np.array([-MAX_ABS] + [float(v) for v in rng.uniform(-MAX_ABS, MAX_ABS, 30)])
    shares = [1e6] + [float(w) for w in rng.uniform(0.1, 2.0, 30)]
    folded = [Term(update(scale=value, weight=value), share) for value, share in zip(scales, shares, strict=True)]
    results = set()
    for _ in range(20):
        rng.shuffle(folded)
        results.add(to_bytes(summed(folded, sum(shares))))
    assert len(results) == 1


@given(folds)
def test_the_error_of_the_mean_is_at_most_one_rounding_step(folded: list[Term]) -> None:
    bound = sum(term.weight for term in folded)
    means = summed(folded, bound)
    for name, limit in {"weight": MAX_ABS, "scale": MAX_ABS, "mean": 1e6, "count": 1e12}.items():
        trained = name in ("weight", "scale")
        total = [Fraction(0)] * SIZE
        for buffer, weight, scale in folded:
            for i, value in enumerate(LAYOUT.views(buffer)[name].tolist()):
                total[i] += Fraction(value) * Fraction(weight) * Fraction(scale if trained else 1.0)
        exact = [float(t / sum((Fraction(term.weight) for term in folded), Fraction())) for t in total]
        step = 2.0**-50 if trained else 2.0**-35  # for buffers, weights that are no integers are rounded
        np.testing.assert_allclose(means[name], exact, rtol=0, atol=(len(folded) + 2) * limit * step)


def test_a_float32_component_is_multiplied_in_float64() -> None:
    value = np.float32(0.1)
    means = summed([Term(update(weight=value), weight=1.0), Term(update(weight=0.0), weight=2.0)], bound=3.0)
    np.testing.assert_allclose(means["weight"], float(value) / 3, rtol=0, atol=1e-12)


@given(updates(), updates(), st.integers(1, 20))
def test_a_weight_of_w_equals_w_copies(one: Bytes, other: Bytes, copies: int) -> None:
    once = summed([Term(one, weight=float(copies)), Term(other, weight=3.0)], bound=copies + 3.0)
    often = summed([Term(one, weight=1.0)] * copies + [Term(other, weight=3.0)], bound=copies + 3.0)
    for name, limit in {"weight": MAX_ABS, "scale": MAX_ABS, "mean": 1e6, "count": 1e12}.items():
        np.testing.assert_allclose(once[name], often[name], rtol=0, atol=1e-9 * limit)


@given(st.floats(1e-9, 1e18), st.floats(-1, 1))
def test_the_offset_rounds_to_a_whole_number_of_steps_whatever_the_sign(bound: float, part: float) -> None:
    value = part * bound
    offset = rounding_offset(bound)
    pattern = np.array([value + offset]).view(np.int64)[0] - np.array([offset]).view(np.int64)[0]
    step = offset / 1.5 * 2.0**-52
    assert int(pattern) == round(Fraction(value) / Fraction(step))
    assert step <= 4 * bound * 2.0**-52


def test_scale_is_for_trained_components_only() -> None:
    means = summed([Term(update(weight=8.0, scale=8.0, mean=8.0, count=8), scale=0.5)], bound=1.0)
    assert {name: float(array[0]) for name, array in means.items()} == {
        "weight": 4.0,
        "scale": 4.0,
        "mean": 8.0,
        "count": pytest.approx(8.0, abs=1e-3),
    }


@given(folds, folds)
def test_reused_memory_gives_the_same_sum(before: list[Term], folded: list[Term]) -> None:
    bound = sum(term.weight for term in folded)
    used = Accumulator(LAYOUT)
    summed(before, sum(term.weight for term in before), into=used)
    assert to_bytes(summed(folded, bound, into=used)) == to_bytes(summed(folded, bound))


def test_a_folded_update_and_its_products_are_overwritten_on_request(monkeypatch: pytest.MonkeyPatch) -> None:
    layout = Layout.build([("weight", "float32", (BLOCK + 3,), False)])
    accumulator = Accumulator(layout)
    accumulator.reset(weight_bound=2.0, trained_bound=1.0)
    kept, wiped = layout.empty(), layout.empty()
    for buffer in (kept, wiped):
        layout.views(buffer)["weight"][...] = 0.5
    accumulator.fold(kept, 1.0)
    # The accumulator gets this array when it allocates its scratch memory.
    scratch = np.ones((1, BLOCK))
    monkeypatch.setattr(np, "empty", lambda shape: scratch)
    accumulator.fold(wiped, 1.0, wipe=True)
    assert not wiped.any()
    assert (layout.views(kept)["weight"] == 0.5).all()
    assert not scratch.any()


@pytest.mark.parametrize("fine", [False, True])
def test_several_threads_make_the_same_sum(monkeypatch: pytest.MonkeyPatch, fine: bool) -> None:
    monkeypatch.setattr(cores, "_threads", 3)
    monkeypatch.setattr("umbel.aggregation.accumulator.SPAN", 2 * BLOCK)
    updates = np.random.default_rng(0).integers(-99, 99, (4, 7 * BLOCK)).astype(np.float32)
    accumulator = Accumulator(Layout.of({"weight": updates[0]}))
    accumulator.reset(weight_bound=4.0, trained_bound=100.0, fine=fine)
    for update in updates:
        accumulator.fold(update.view(np.uint8), 1.0)
    for start in range(0, 7 * BLOCK, BLOCK):
        assert (accumulator.mean(0, start, start + BLOCK) == updates[:, start : start + BLOCK].mean(axis=0)).all()


def test_cleared_sums_hold_nothing() -> None:
    accumulator = Accumulator(LAYOUT)
    summed([Term(update(weight=1.0, scale=1.0, mean=1.0, count=1))], bound=1.0, into=accumulator)
    accumulator.clear()
    assert not any(total.any() for total in accumulator._sums.values())
    assert not any(it._digits.any() for it in accumulator._buffer_sums.values())
    assert (accumulator.members, accumulator.weight) == (0, 0.0)
