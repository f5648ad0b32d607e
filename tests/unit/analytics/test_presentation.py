"""The console's tables, the DataFrames and the report of an analysis."""

import itertools
import math
import re
from xml.etree import ElementTree

import pytest
from analyses import LUNG, PENGUINS, analyse, lung, penguins

from umbel.analytics.report import frames, page, text
from umbel.analytics.report.wording import number

MARKUP = "<b>&=1+1"


@pytest.fixture(scope="module")
def result(tmp_path_factory):
    table = penguins().replace({"Biscoe": MARKUP, "Dream": "007"})
    table.loc[table.silo > 2007, "bill_depth_mm"] = None
    columns = PENGUINS | {"island": {"levels": [MARKUP, "007", "Torgersen"]}, "body_mass_g": {"label": "Mass <g>"}}
    steps = [
        {"describe": {"by": "species", "correlations": True, "crosstabs": [{"rows": "island", "columns": "sex"}]}},
        {"glm": {"formula": "sex ~ body_mass_g + island", "title": f"{MARKUP}\x1b[2J"}},
        {"glm": {"formula": "body_mass_g ~ 1"}},
        {"trees": {"target": "sex", "trees": 3, "depth": 2, "earlyStopping": {}}},
        {"describe": {"by": "species", "where": "bill_length_mm < 45"}},
    ]
    return analyse(tmp_path_factory.mktemp("tables"), table, columns, *steps, table={"allowTrees": True})


def figures(markup):
    return {it.get("aria-label"): it for it in map(ElementTree.fromstring, re.findall("<svg.*?</svg>", markup))}


def test_the_console_has_the_baseline_table(result):
    lines = [re.split(r"\s{3,}", line.strip()) for line in text(result).splitlines()]
    mass = penguins().groupby("species").body_mass_g
    expected = [f"{mean:.0f} ({deviation:.0f})" for mean, deviation in zip(mass.mean(), mass.std(), strict=True)]
    labels = [line[0] for line in lines]
    _label, _overall, *by_species = lines[labels.index("Mass <g>") + 1]
    assert by_species == expected
    assert ["rows", "344", "152", "68", "124"] in lines
    assert ["333 rows, from 3 of 3 silos. 11 further rows were dropped for missing values."] in lines
    assert any(label.startswith("At least 334 rows") for label in labels)
    assert "* Suppressed: fewer than 11 rows" in text(result)
    assert "Not used, since too few silos have 11 values or more: bill_depth_mm." in text(result)
    assert "\x1b" not in text(result)


def test_the_report_shows_odds_ratios_and_keeps_labels_as_text(result):
    markup = page("<job>", result)
    assert not re.search("<(b|g|job)>(?!<)", markup)
    assert "&lt;b&gt;&amp;=1+1" in markup
    drawn = figures(markup)
    assert {"Mass <g>", "Odds ratios", "Share of the gain", "logloss by boosting round"} <= set(drawn)
    island = result["steps"][1]["coefficients"][2]
    written = [it.text for it in drawn["Odds ratios"].iter("text")]
    shown = map(float, re.findall(r"[\d.]+", written[written.index("island: 007") + 1]))
    assert list(shown) == pytest.approx([math.exp(island[key]) for key in ("estimate", "low", "high")], rel=5e-3)
    assert not re.search(r"\b(nan|inf|None)\b", markup)


def test_the_open_ends_of_a_histogram_are_shares_of_the_rows_and_have_no_bars(tmp_path):
    result = analyse(tmp_path, lung(), LUNG, {"describe": {"columns": ["ph.ecog"]}})
    assert result["steps"][0]["columns"][0]["all"]["histogram"][-1]["count"] is None
    drawn = figures(page("lung", result))["ph.ecog"]
    expected = lung()["ph.ecog"].fillna(2).clip(0, 2).value_counts(normalize=True).sort_index()
    texts = [node.text for node in drawn.findall("text")]
    assert texts[-1].endswith(f" or more: {expected[2]:.1%} →")
    areas = [area for it in drawn.findall("rect") if (area := float(it.get("width")) * float(it.get("height")))]
    assert [it / areas[0] for it in areas] == pytest.approx([1, expected[1] / expected[0]], abs=0.02)


def test_frames(result):
    found = frames(result)
    assert found["describe"].loc[("body_mass_g", "(all)"), "mean"] == pytest.approx(penguins().body_mass_g.mean())
    assert found["describe.levels"].loc[("island", "Chinstrap", "007"), "count"] == 68
    assert found["describe"]["missing"].isna().any()
    island = result["steps"][1]["coefficients"][2]
    assert found["glm"].loc["island[T.007]", "p"] == island["p"]
    assert found["glm2"].attrs == {"silos": 3, "rows": None, "rowsAtLeast": 334, "dropped": None}
    assert found["describe.correlations"].shape == (5, 5)
    assert list(found["trees.curve"]) == ["train", "heldOut"]


def test_survival(tmp_path):
    step = {"survival": {"time": "time", "event": "status", "by": "sex", "formula": "age + sex"}}
    result = analyse(tmp_path, lung(), LUNG, step)
    assert re.search(r"sex = 2 +90 +53 +420 to 440", text(result))
    assert "165 events. Stratified by silo" in " ".join(text(result).split())
    drawn = figures(page("lung", result))
    assert len(drawn["Survival with 95% confidence bands"].findall("polyline")) == 2
    assert "Hazard ratios" in drawn
    assert list(frames(result)) == [
        f"survival{end}" for end in ("", ".curves", ".times", ".logRank", ".cox", ".cox.fit")
    ]


def test_curves_are_drawn_above_their_numbers_at_risk(tmp_path):
    step = {"time": "time", "event": "status", "by": "sex", "interval": 1, "times": [200, 360]}
    result = analyse(tmp_path, lung(), LUNG, {"survival": step})
    drawn = figures(page("lung", result))["Survival with 95% confidence bands"]
    for line in drawn.findall("polyline"):
        corners = [corner.split(",") for corner in line.get("points").split()]
        heights = [y for _, y in corners]
        assert all(one != other for one, other in itertools.pairwise(heights)), "no stretch is known to be flat"
    texts = [node.text for node in drawn.findall("text")]
    women = lung().query("sex == 2")
    deaths = women.query("time <= 200").status.sum()
    assert texts[texts.index("sex = 2") + 1 :][:3] == ["90", f"≥{90 - deaths - 10}", str((women.time > 360).sum())]
    assert 0 < len(women.query("time <= 200 and status == 0")) < 11
    assert "Survival at fixed times" in text(result)
    for curve in result["steps"][0]["curves"]:  # as Umbel 0.2 wrote it
        del curve["times"]
    assert "Survival with 95% confidence bands" in figures(page("lung", result))
    assert "survival.curves" in frames(result)


def test_notes_name_the_event_a_coarse_grid_and_weights_of_zero(tmp_path):
    table = lung().assign(status=lambda it: it.status.map({0: "Alive", 1: "Dead"}), w=lambda it: it.sex - 1)
    steps = [
        {"survival": {"time": "time", "event": "status", "interval": 365}},
        {"glm": {"formula": "time ~ age", "weights": "w"}},
    ]
    columns = LUNG | {"status": {"levels": ["Dead", "Alive"]}, "w": {}}
    said = " ".join(text(analyse(tmp_path, table, columns, *steps)).split())
    assert "The event is status = Alive." in said
    assert "Many of the events fall into one interval." in said
    assert "138 further rows were dropped for missing values or a weight of 0." in said


@pytest.mark.parametrize(
    ("value", "scale", "written"),
    [
        (0, None, "0"),
        (-0.012345, None, "-0.0123"),
        (2008.029, 0.8, "2008.029"),
        (1234567.8, None, "1,234,568"),
        (1.5e-9, None, "1.50e-09"),
        (0, 1e-9, "0.00e+00"),
    ],
)
def test_numbers(value, scale, written):
    assert number(value, scale) == written
