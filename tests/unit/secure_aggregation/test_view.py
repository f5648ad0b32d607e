"""What the server unmasks depends on the sum alone: other terms with the same weighted sum give it the same words.

Each test also sums without carries, as Umbel 0.2 did, to show that it would notice a difference.
"""

import math
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pytest
from reference.cases import Case
from reference.masked import MaskedDeployment
from scipy.stats import chisquare

import umbel
from umbel.aggregation.fixed_point import decode, encode
from umbel.aggregation.query import Query
from umbel.aggregation.release import Reducer
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms
from umbel.secure_aggregation import answers, carries, exact, masks
from umbel.secure_aggregation.carries import LimbOrder, LongNumbers
from umbel.secure_aggregation.census import describe_metrics, encode_entry
from umbel.secure_aggregation.metric_words import MetricWords
from umbel.secure_aggregation.update_words import UpdateWords
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

TERMS = JobTerms.of(resolve(parse(Case(masks="Quorum").manifest())))
SEEDS = range(10)


def unmasked(vectors: Sequence[Sequence[np.ndarray]], long: Sequence[LongNumbers], draw) -> bytes:
    """Masks each silo's blocks with new keys, adds them as the server does, and returns what that unmasks."""
    count = len(vectors)
    own_keys = [draw.bytes(32) for _ in range(count)]
    pair_keys = [draw.bytes(32) for _ in range(count)]
    uploads = []
    for silo, blocks in enumerate(vectors):
        # The silos form a ring, in which each subtracts the pair mask that the one before it has added.
        silo_masks = [(own_keys[silo], 1), (pair_keys[silo], 1), (pair_keys[silo - 1], -1)]
        uploads.append(np.concatenate(list(masks.mask_blocks([block.copy() for block in blocks], silo_masks, long))))
    total = sum(uploads)
    assert masks.unmask(total, [(key, 1) for key in own_keys], long)
    return total.tobytes()


def with_equal_sums(weights: Sequence[int], size: int, exponents: tuple[int, int], draw) -> list[np.ndarray]:
    """Returns two sets of values, with a row for each of three silos. All are exact in float32."""
    first, shift = draw.integers(-(2**21), 2**21, (3, size)), draw.integers(-60, 60, size)
    second = first + np.outer([weights[1], -weights[0], 0], shift)
    assert (np.array(weights) @ first == np.array(weights) @ second).all()
    unit = 2.0 ** draw.integers(*exponents, size)
    return [first * unit, second * unit]


def check_views(terms: Sequence[Sequence[Sequence[np.ndarray]]], long: Sequence[LongNumbers], draw) -> None:
    first, second = terms
    assert unmasked(first, long, draw) == unmasked(second, long, draw)
    without_carries = ()
    assert unmasked(first, without_carries, draw) != unmasked(second, without_carries, draw)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("dtype", "buffer", "exponents"),
    [
        ("float32", True, (-140, 100)),
        ("float64", True, (-1070, 990)),
        ("int64", True, (0, 20)),
        ("float32", False, (-55, -45)),
    ],
)
def test_updates(dtype: str, buffer: bool, exponents: tuple[int, int], seed: int) -> None:
    """The weights are unequal enough for trained values to take two words, and add up to a power of two."""
    draw = np.random.default_rng(seed)
    cohort = {"a": 5, "b": 4123, "c": 4064}
    query = Query(Layout.build([("first", "float32", (3,), False), ("x", dtype, (1500,), buffer)]))

    def words(silo: str, values: np.ndarray) -> UpdateWords:
        query.up.pack({"first": np.zeros(3), "x": values.astype(dtype)}, update := query.up.empty())
        return UpdateWords(TERMS, query, pb.SumContext(cohort=cohort), silo, pb.UpdateHeader(), lambda: [update.data])

    both = [
        list(map(words, cohort, it, strict=True))
        for it in with_equal_sums(list(cohort.values()), 1500, exponents, draw)
    ]
    check_views([[list(it.blocks()) for it in silos] for silos in both], both[0][0].long_numbers, draw)


@pytest.mark.parametrize("seed", SEEDS)
def test_metrics(seed: int) -> None:
    draw = np.random.default_rng(seed)
    examples = (41, 97, 25)
    ranges = dict.fromkeys([*(f"mean{n}" for n in range(60)), "rmse"], (-math.inf, math.inf))
    errors = draw.integers(-(2**15), 2**15, sum(examples)) * 2.0**-6
    both = []
    for means in with_equal_sums(examples, 60, (-50, 10), draw):
        own = [Reducer(ranges) for _ in examples]
        parts = np.split(draw.permutation(errors), np.cumsum(examples)[:-1])
        for reducer, values, part in zip(own, means, parts, strict=True):
            rmse = umbel.metrics.rmse(np.zeros(len(part)), part)
            reducer.add(len(part), dict(zip(ranges, [*values, rmse], strict=True)))
        entries = [encode_entry(describe_metrics(reducer), list(ranges)).tobytes() for reducer in own]
        layout = MetricWords(entries, list(ranges), threshold=3, min_cohort=3)
        both.append([[layout.encode(it)] for it in own])
    check_views(both, layout.long_numbers(), draw)


@pytest.mark.parametrize("seed", SEEDS)
def test_answers(seed: int) -> None:
    draw = np.random.default_rng(seed)
    both = with_equal_sums((1, 1, 1), 4000, (-150, 120), draw)
    encoded = [[encode({"n": 3, "none": np.zeros(0), "x": row, "y": row[7]}, 3) for row in it] for it in both]
    form, _ = encoded[0][0]  # all answers have the same
    terms = [[[words] for _, words in silos] for silos in encoded]
    long_numbers = answers.locate_long_numbers(form)
    check_views(terms, long_numbers, draw)
    total = np.frombuffer(unmasked(terms[0], long_numbers, draw), np.uint64)
    assert decode(form, total)["x"].tolist() == [math.fsum(it) for it in both[0].T]


@pytest.mark.parametrize("order", LimbOrder)
def test_a_masked_number_is_uniform_in_all_its_limbs(order: LimbOrder) -> None:
    run = LongNumbers(start=2, count=8000, limbs=3, bits=4, order=order)
    words = np.full(24005, 2**40, np.uint64)
    limbs = run.limbs_in(next(masks.mask_blocks([words], [(bytes(32), 1)], [run])), 0)
    assert 0 <= limbs[:2].min() <= limbs[:2].max() < 16
    lower_limbs = limbs[0] * 16 + limbs[1]
    top_byte_of_highest = (limbs[2] >> 56) + 128
    bottom_byte_of_highest = limbs[2] & 255
    for cells in (lower_limbs, top_byte_of_highest, bottom_byte_of_highest):
        assert chisquare(np.bincount(cells, minlength=256)).pvalue > 1e-3


def test_the_masks_of_the_most_dropouts_do_not_overflow_a_limb() -> None:
    """63 dropouts of 128 silos leave 63 × 65 masks, which all have one sign if the dropouts' names sort first."""
    draw = np.random.default_rng(0)
    long = [exact.describe_run(0, 1)]
    left = [(draw.bytes(32), 1) for _ in range(63 * 65)]
    total = sum(
        np.concatenate(list(masks.mask_blocks([np.zeros(exact.LIMBS, np.uint64)], left[n::65], long)))
        for n in range(65)
    )
    assert masks.unmask(total, left, long)
    assert not total.any()


def test_the_protocol_uses_carries_in_every_sum(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = []
    real_unmask = masks.unmask

    def watched(total, uncanceled, long) -> bool:
        is_right = real_unmask(total, uncanceled, long)
        # Carrying changes nothing in a sum that was carried already.
        carried_again = total.copy()
        carries.carry(carried_again, long)
        seen.append(is_right and any(run.count for run in long) and (carried_again == total).all())
        return is_right

    monkeypatch.setattr(masks, "unmask", watched)
    MaskedDeployment(Case(masks="Everyone", buffers=True), tmp_path, total=1).run()
    assert seen == [True] * 3  # the update, and the metrics of training and of evaluation
