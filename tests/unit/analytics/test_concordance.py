"""Harrell's C as a pooled metric and of a Cox model, against lifelines."""

import numpy as np
import pytest
from analyses import COHORT, LUNG, cohort, lung, rounded
from lifelines import CoxPHFitter
from lifelines.utils import concordance_index

from umbel import metrics
from umbel.aggregation.release import Floors, Releaser
from umbel.analytics.report import frames, text
from umbel.analytics.rounded import models
from umbel.sdk.concordance import count_pairs
from umbel.sdk.metric_kinds.registry import get_kind
from umbel.sdk.pooled import Pooled
from umbel.secure_aggregation.census import describe_metrics, encode_entry
from umbel.secure_aggregation.metric_words import MetricWords

pytestmark = pytest.mark.filterwarnings("ignore:Starting with pandas version 4.0")  # in lifelines


def patients(rows, distinct):
    """Returns times, events and risks. Few ``distinct`` values give many ties."""
    random = np.random.default_rng(rows)
    times = random.integers(0, distinct, rows)
    return times, random.random(rows) < 0.6, random.integers(0, distinct, rows) - times


def comparable(times, events):
    return events[:, None] & ((times[:, None] < times) | ((times[:, None] == times) & ~events))


def release(silos, *, masked=False, min_examples=11):
    releaser = Releaser({"c": (0, 1)}, Floors(3, min_examples))
    total = releaser.reducer()
    reducers = [releaser.reducer() if masked else total for _ in silos]
    for reducer, rows in zip(reducers, silos, strict=True):
        reducer.add(len(rows[0]), {"c": metrics.concordance(*rows)})
    if masked:  # the encoding of a secure sum, whose masks cancel
        entries = [encode_entry(describe_metrics(reducer), ["c"]).tobytes() for reducer in reducers]
        words = MetricWords(entries, ["c"], 3, 3)
        assert words.decode(sum(map(words.encode, reducers)), 3, total)
    return releaser.release("evaluate", 1, total).values


@pytest.mark.parametrize("distinct", [1, 2, 9, 10**9])
@pytest.mark.parametrize("rows", [7, 64, 500])
def test_one_silo_has_the_index_of_lifelines(rows, distinct):
    times, events, risks = patients(rows, distinct)
    assert metrics.concordance(times, events, risks) == concordance_index(times, -risks, events)


def test_a_weight_counts_like_so_many_copies_of_its_row():
    columns = patients(50, 9)
    weights = 1 + np.arange(50) % 3
    times, events, risks = (np.repeat(column, weights) for column in columns)
    assert np.divide(*count_pairs(*columns, weights)) == concordance_index(times, -risks, events)


@pytest.mark.parametrize("masked", [False, True])
def test_silos_count_by_their_pairs_and_the_thresholds_apply(masked):
    silos = [patients(rows, 9) for rows in (20, 50, 200)]
    indices = [concordance_index(times, -risks, events) for times, events, risks in silos]
    pairs = [comparable(times, events).sum() for times, events, _ in silos]
    assert release(silos, masked=masked) == {"c": pytest.approx(np.average(indices, weights=pairs), abs=1e-12)}
    assert release(silos, masked=masked, min_examples=271) == {}
    without_events = (range(20), [0] * 20, range(20))
    assert release([without_events, *silos[1:]], masked=masked) == {}


@pytest.mark.parametrize(("events", "is_rare"), [(10, True), (11, False)])
def test_a_silos_own_value_needs_enough_events(events, is_rare):
    value = metrics.concordance(range(99), np.arange(99) < events, range(99))
    assert get_kind(value.kind).has_rare_class(value.cells, 11) == is_rare


@pytest.mark.parametrize(
    ("events", "risks", "fault"),
    [([0.3, 0.9], [1, 0], "0 or 1"), ([1, 0], [1, np.nan], "not finite"), ([1, 0], [1, 2, 3], "shapes")],
)
def test_bad_input_is_refused(events, risks, fault):
    with pytest.raises(ValueError, match=fault):
        metrics.concordance([1, 2], events, risks)


@pytest.mark.parametrize(
    "cells", [(5, 2, 0, 0), (5, 2, 4, 5), (5, 6, 4, 2), (5, 2, 4, np.nan), (np.inf, 2, 4, 1), (5,)]
)
def test_impossible_cells_are_refused(cells):
    with pytest.raises(ValueError, match="not the cells"):
        Pooled.of("concordance", dict(enumerate(cells)))


def test_batches_cannot_be_added_up():
    totals = metrics.Totals()
    batch = {"c": metrics.concordance(*patients(20, 9))}
    totals.add(batch)
    assert totals.result() == batch
    with pytest.raises(ValueError, match="pairs across batches"):
        totals.add(batch)


@pytest.mark.parametrize(
    ("table", "columns", "time", "event", "formula"),
    [(lung, LUNG, "time", "status", "age + sex"), (cohort, COHORT, "days", "died", "stage * treated")],
)
def test_a_cox_model_has_the_index_of_a_stratified_one(tmp_path, monkeypatch, table, columns, time, event, formula):
    rows = table()[[time, event, "silo", *formula.split()[::2]]]
    expected = CoxPHFitter().fit(rows, time, event, strata=["silo"], formula=formula).concordance_index_
    step = {"survival": {"time": time, "event": event, "formula": formula}}
    result = rounded(tmp_path, table(), columns, step)
    assert frames(result)["survival.cox.fit"].value["concordance"] == round(expected, 2)
    assert f"C-index {expected:.2f}" in text(result)
    assert "pairs across silos are not counted" in " ".join(text(result).split())
    monkeypatch.setattr(models, "round_to_step", lambda value, step: value)
    assert rounded(tmp_path, table(), columns, step)["steps"][0]["cox"]["concordance"] == pytest.approx(expected)
