"""The step `describe`, against pandas on the pooled rows."""

import numpy as np
import pandas as pd
import pytest
from analyses import MEASURES, PENGUINS, analyse, contexts, ends, penguins

from umbel import analytics
from umbel.core.questions.in_process import run_in_process
from umbel.sdk.questions import Refusal


def describe(folder, table, declared=PENGUINS, least=11, **step):
    result = analyse(folder, table, declared, {"describe": step}, min_examples=least)["steps"][0]
    return result, {column["name"]: column for column in result["columns"]}


def assert_summarises(summary, values, least=11):
    assert summary["mean"] == pytest.approx(values.mean(), rel=1e-10)
    assert summary["std"] == pytest.approx(values.std(), rel=1e-10)
    for percentile in summary["percentiles"]:
        low, high = ends(percentile)
        assert low <= values.quantile(percentile["percent"] / 100) <= high
        assert values.between(low, high, "left").sum() >= least
        assert percentile["value"] is None or low <= percentile["value"] <= high
    counts = [values.between(*ends(it), "left").sum() for it in summary.get("histogram", ())]
    assert not counts or sum(counts) == values.count()
    for count, it in zip(counts, summary.get("histogram", ()), strict=True):
        assert it["count"] in (count, None)
        assert not 0 < count < least


@pytest.mark.parametrize("least", [1, 11])
def test_by_group(tmp_path, least):
    table = penguins().dropna(subset=MEASURES) if least > 1 else penguins()
    result, columns = describe(tmp_path, table, least=least, by="species", percentiles=[10], correlations=True)
    assert (result["silos"], result["rows"]) == (3, len(table))
    assert {it["level"]: it["rows"] for it in result["groups"]} == table.species.value_counts().to_dict()
    for name in [*MEASURES, "year"]:
        parts = [table[name], *(values for _, values in table.groupby("species")[name])]
        for summary, values in zip([columns[name]["all"], *columns[name]["groups"]], parts, strict=True):
            assert_summarises(summary, values, least)
            assert (summary["count"], summary["missing"]) == (values.count(), values.isna().sum())
    assert [it["counts"] for it in columns["island"]["groups"]] == pd.crosstab(
        table.species, table.island
    ).to_numpy().tolist()
    np.testing.assert_allclose(result["correlations"]["values"], table[[*MEASURES, "year"]].corr(), rtol=1e-10)


def test_correlations_use_the_rows_that_have_both(tmp_path):
    table = penguins()
    table.loc[::3, MEASURES[0]] = table.loc[::4, MEASURES[1]] = np.nan
    result, _ = describe(tmp_path, table, columns=MEASURES, correlations=True)
    np.testing.assert_allclose(result["correlations"]["values"], table[MEASURES].corr(), rtol=1e-10)


def test_hard_numbers(tmp_path):
    random, rows = np.random.default_rng(1), 3001
    numbers = {
        "offset": 1e9 + random.choice([-1, 1], rows),
        "stamp": 1.7e18 + random.integers(0, 1e15, rows),
        "skewed": random.lognormal(0, 4, rows),
        "outlier": np.append(random.normal(size=rows - 1), 1e9),
        "zeros": random.poisson(0.3, rows),
        "tiny": random.normal(size=rows) * 1e-9,
        "age": random.integers(-20, 60, rows),
    }
    table = pd.DataFrame(numbers | {"constant": 0.1, "nothing": 0, "silo": np.arange(rows) % 3})
    _, columns = describe(tmp_path, table, {name: {} for name in table})
    for name in numbers:
        assert_summarises(columns[name]["all"], table[name])
    for name, value in (("constant", 0.1), ("nothing", 0)):
        summary = columns[name]["all"]
        assert summary["mean"] == summary["percentiles"][0]["value"] == value
        assert summary["std"] == 0
    for name in ("zeros", "age"):
        assert [it["value"] for it in columns[name]["all"]["percentiles"]] == list(
            table[name].quantile([0.05, 0.25, 0.5, 0.75, 0.95])
        )
    for name in ("skewed", "outlier"):
        for percentile in columns[name]["all"]["percentiles"]:
            assert table[name].between(*ends(percentile)).sum() <= 22
    assert 8 <= len(columns["outlier"]["all"]["histogram"]) <= 20


@pytest.mark.parametrize(
    "where",
    ["body_mass_g >= 4000 and island in ['Biscoe', 'Dream']", "sex == 'male'", "body_mass_g not in [3800, 3700]"],
)
def test_filters(tmp_path, where):
    expected = penguins().dropna(subset="body_mass_g").query(where)
    result, columns = describe(tmp_path, penguins(), where=where, columns=["bill_depth_mm"])
    assert result["rows"] == len(expected)
    assert_summarises(columns["bill_depth_mm"]["all"], expected.bill_depth_mm)


def test_a_few_missing_values_hide_the_count_and_one_bin(tmp_path):
    _, columns = describe(tmp_path, penguins())
    summary = columns["body_mass_g"]["all"]
    assert_summarises(summary, penguins().body_mass_g)
    assert (summary["count"], summary["missing"]) == (None, None)
    assert [it["count"] for it in summary["histogram"]].count(None) == 1
    assert columns["sex"]["all"] == {"count": 333, "missing": 11, "counts": [165, 168]}


def test_a_small_group_hides_another(tmp_path):
    result, columns = describe(tmp_path, penguins(), by="species", where="bill_length_mm < 45")
    assert [it["rows"] for it in result["groups"]] == [148, None, None]
    assert ["mean" in it for it in columns["body_mass_g"]["groups"]] == [True, False, False]
    assert columns["island"]["groups"][2]["counts"] == [None, None, None]


def test_no_extreme_is_published(tmp_path):
    table = penguins().query("species == 'Chinstrap'")
    _, columns = describe(tmp_path, table, columns=["bill_length_mm"])
    summary = columns["bill_length_mm"]["all"]
    lowest, *_, highest = summary["percentiles"]
    assert (lowest["low"], lowest["value"], highest["high"], highest["value"]) == (None,) * 4
    assert (summary["histogram"][0]["low"], summary["histogram"][-1]["high"]) == (None, None)


def test_floors_hold_for_each_column(tmp_path):
    table = penguins().dropna()
    table.loc[table.index[:20], "silo"] = 0
    table.loc[table.index[:15], "bill_depth_mm"] = np.nan
    table.loc[table.silo > 2007, "body_mass_g"] = np.nan
    result, columns = describe(tmp_path, table, columns=["bill_depth_mm", "body_mass_g"], correlations=True)
    depth, mass = columns.values()
    assert result["silos"] == 4
    assert depth["silos"] == 3
    assert depth["withholding"] == 1
    assert depth["all"]["missing"] == 20
    assert_summarises(depth["all"], table.query("silo > 0").bill_depth_mm)
    assert mass["silos"] == 2
    assert mass["all"] is None
    assert result["correlations"]["values"][0][1] is None


def test_cross_table(tmp_path):
    result, _ = describe(tmp_path, penguins(), columns=["sex"], crosstabs=[{"rows": "species", "columns": "island"}])
    (table,) = result["crosstabs"]
    assert table["counts"] == [[44, 56, 52, 0], [0, 68, 0, 0], [124, 0, 0, 0], [0, 0, 0, 0]]
    assert (table["rowTotals"], table["columnTotals"]) == ([152, 68, 124, 0], [168, 124, 52, 0])


def test_goes_on_after_the_last_finished_step(tmp_path):
    steps = [{"describe": {"by": "sex"}}, {"glm": {"formula": "sex ~ body_mass_g"}}]
    silos = contexts(tmp_path, penguins(), PENGUINS, steps)
    whole = run_in_process(analytics.program, analytics.app, silos, keep_saved=True)
    for silo in silos:
        silo.cache.clear()
    resumed = run_in_process(analytics.program, analytics.app, silos, state=whole.saved[0])
    assert resumed.text == whole.text
    assert set(resumed.questions) == {"glm_survey", "glm_derivatives", "model_products", "model_leverages"}


@pytest.mark.parametrize(
    ("name", "payload", "reason"),
    [
        ("describe_counts", {"step": 1}, "NotApproved"),
        ("describe_counts", {"step": -1}, "NotApproved"),
        ("glm_survey", {"step": 0}, "NotApproved"),
        ("describe_products", {"step": 0, "centres": np.zeros(1)}, "NotApproved"),
        ("describe_deviations", {"step": 0, "centres": np.zeros(3)}, "InvalidPayload"),
        ("describe_bins", {"step": 0, "edges": [[3750.001]]}, "OffGrid"),
    ],
)
def test_a_silo_answers_only_what_was_approved(tmp_path, name, payload, reason):
    silo, *_ = contexts(tmp_path, penguins(), PENGUINS, [{"describe": {"columns": ["body_mass_g"]}}])
    with pytest.raises(Refusal) as raised:
        getattr(analytics.app, name)(silo, **payload)
    assert raised.value.reason == reason
