"""Shares, masks and words give exactly what the server would have computed from single updates."""

import itertools
import math
import os
from fractions import Fraction

import numpy as np
import pytest
from sklearn import metrics as sk

import umbel
from umbel.aggregation.accumulator import BLOCK, Accumulator
from umbel.aggregation.release import Floors, Reducer, Releaser
from umbel.secure_aggregation import exact, masks, shamir
from umbel.secure_aggregation.census import describe_metrics, encode_entry
from umbel.secure_aggregation.metric_words import MetricWords
from umbel.tensors.layout import Layout


def test_any_threshold_of_shares_gives_the_secret_and_fewer_do_not() -> None:
    # Fermat's test for a prime.
    assert all(pow(base, shamir.PRIME - 1, shamir.PRIME) == 1 for base in (2, 3, 5, 7))
    for secret in (bytes(32), b"\xff" * 32, os.urandom(32)):
        shares = dict(enumerate(shamir.split(secret, 3, range(1, 6)), 1))
        for count in (2, 3):
            for points in itertools.combinations(shares, count):
                weights = shamir.lagrange_coefficients(points)
                reconstructed = shamir.reconstruct(weights, [shares[point] for point in points])
                assert (reconstructed == secret) == (count == 3)


def test_a_mask_is_the_key_stream_of_aes_256_however_it_is_cut() -> None:
    whole = np.zeros(3 * masks.CHUNK_WORDS + 5, np.uint64)
    cut = whole.copy()
    masks.MaskStreams([(bytes(32), 1)]).apply(whole)
    streams = masks.MaskStreams([(bytes(32), 1)])
    for part in np.split(cut, [1, 4, masks.CHUNK_WORDS + 9]):
        streams.apply(part)
    assert whole[:2].tobytes().hex() == "dc95c078a2408989ad48a21492842087"  # the GCM specification, test case 13
    assert (whole == cut).all()


@pytest.mark.parametrize("fine", [False, True])
@pytest.mark.parametrize("dtype", ["float32", "float64", "float16", "bfloat16"])
def test_the_sum_of_words_has_the_bits_of_the_sum_of_updates(dtype: str, fine: bool) -> None:
    draw = np.random.default_rng(3)
    weights = np.array([3.0, 7e8 if fine else 70.0, 11.0])
    layout = Layout.build([("w", dtype, (BLOCK + 7,), False), ("b", dtype, (500,), True), ("n", "int64", (4,), True)])
    plain, server = Accumulator(layout), Accumulator(layout)
    bounds = {"weight_bound": weights.sum() + 5, "trained_bound": 4096.0, "fine": fine}
    plain.reset(**bounds)
    server.reset(**bounds)
    total = np.zeros(Accumulator.count_words(layout, fine=fine), np.int64)
    decades = 4 if dtype == "float16" else 30
    exact_sums = np.zeros(500, object)
    for weight, scale in zip(weights, (1.0, 0.3, 4.0), strict=True):
        # Values of very different magnitudes, of which a fifth are zero.
        buffers = draw.normal(size=500) * 10.0 ** draw.integers(-decades, decades, 500) * (draw.random(500) > 0.2)
        values = {"w": draw.normal(size=BLOCK + 7), "b": buffers, "n": np.array([0, -3, 2**53, int(weight)])}
        layout.pack(values, update := layout.empty())
        silo = Accumulator(layout)
        silo.reset(**bounds)
        words = []
        for index, region in enumerate(layout.regions):
            for start in (0, BLOCK):
                words += silo.encode(index, region.of(update)[start : start + BLOCK], weight, scale)
        total += np.concatenate(words)
        exact_sums += [int(weight) * Fraction(float(it)) for it in layout.views(update)["b"]]
        plain.fold(update, weight, scale)
    assert server.load(total, weights) == len(total)
    for index, region in enumerate(layout.regions):
        for start in range(0, region.count, BLOCK):
            stop = min(start + BLOCK, region.count)
            masked, unmasked = server.mean(index, start, stop), plain.mean(index, start, stop)
            if fine and not region.trained and region.dtype != "int64":
                # A large value of a tiny weight makes the plain sum drop low bits of the others. Only float64 has them.
                assert masked.tolist() == [float(it / int(weights.sum())) for it in exact_sums]
                np.testing.assert_allclose(masked, unmasked, rtol=1e-13)
                masked, unmasked = masked.astype(np.float32), unmasked.astype(np.float32)
            assert masked.tobytes() == unmasked.tobytes()
    total[-1] = 2**62  # more than honest silos can add up to
    server.reset(**bounds)
    assert server.load(total, weights) is None


def test_limbs_add_without_rounding() -> None:
    numbers = [1e308, -1e308, 5e-324, -0.1, 123.456]
    limbs = np.array([exact.to_limbs(10**12 * Fraction(it)) for it in numbers], np.int64).sum(axis=0)
    assert exact.from_limbs(limbs.tolist()) == 10**12 * sum(map(Fraction, numbers))


def sum_as_words(reports: list[tuple[int, dict[str, float]]], threshold: int) -> tuple[MetricWords, Reducer]:
    """``reports``: each silo's examples and metrics."""
    ranges = dict.fromkeys({name for _, values in reports for name in values}, (-math.inf, math.inf))
    silos = [Reducer(ranges) for _ in reports]
    for silo, (examples, metrics) in zip(silos, reports, strict=True):
        silo.add(examples, metrics)
    entries = [encode_entry(describe_metrics(silo), list(ranges)).tobytes() for silo in silos]
    layout = MetricWords(entries, list(ranges), threshold, min_cohort=3)
    total = Reducer(ranges)
    assert layout.decode(sum(layout.encode(silo) for silo in silos), len(silos), total)
    return layout, total


def test_metrics_of_the_pooled_data_go_under_masks() -> None:
    draw = np.random.default_rng(0)
    labels, classes, scores = draw.integers(0, 2, 120), draw.integers(0, 20, (2, 120)), draw.normal(size=120)

    def measured(rows) -> dict[str, float]:
        return {
            "auc": umbel.metrics.auc(labels[rows], scores[rows]),
            "f1": umbel.metrics.f1(classes[0, rows], classes[1, rows], "macro"),
            "r2": umbel.metrics.r2(labels[rows], scores[rows]),
            "mean": scores[rows].mean(),
        }

    rows_by_silo = np.split(np.arange(120), [10, 70])
    _, total = sum_as_words([(len(rows), measured(rows)) for rows in rows_by_silo], threshold=3)
    wanted = {
        "auc": pytest.approx(sk.roc_auc_score(labels, scores), abs=1e-3),
        "f1": pytest.approx(sk.f1_score(*classes, average="macro")),
        "r2": pytest.approx(sk.r2_score(labels, scores)),
        "mean": pytest.approx(scores.mean()),
    }
    releaser = Releaser(total.ranges, Floors(min_cohort=3, min_examples=11))
    assert releaser.release("evaluate", 1, total).values == wanted


def test_a_metric_that_too_few_could_have_after_dropouts_gets_no_words() -> None:
    # Each metric is named for how many of the six silos have a value.
    reports = [(20, {"all": 1.0, "four": 1.0, "one": 7.0})]
    reports += [(20, {"all": 1.0, "four": 1.0})] * 3
    reports += [(20, {"all": 1.0, "four": math.nan})] * 2
    for threshold, wanted in ((6, {"all", "four"}), (5, {"all", "four"}), (4, {"all"})):
        layout, total = sum_as_words(reports, threshold)
        assert {name for name, metric in total.sums.items() if metric.total} == wanted
        assert layout.withheld == {"below_min_cohort": 3 - len(wanted)}
