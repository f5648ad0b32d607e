"""Figures can be read at print size, and their captions explain what is drawn."""

from itertools import pairwise
from xml.etree import ElementTree

import numpy as np
import pandas as pd
import pytest
from analyses import COHORT, analyse, cohort, rounded

from umbel.analytics.report.document import exhibits
from umbel.analytics.report.drawing import ReportFigure
from umbel.analytics.report.wording import Wording

COLUMNS = {"days": {}, "died": {}, "arm": {"levels": ["old", "new"], "label": "Arm"}}
CURVES = {"time": "days", "event": "died", "by": "arm", "resolution": 1}


def trial(old: int, new: int) -> pd.DataFrame:
    """Two arms of 1,500 patients, with these numbers of deaths in 6,000 days."""
    days = np.concatenate([np.r_[np.linspace(1, 5999, n).round(), [6000] * (1500 - n)] for n in (old, new)])
    arms = np.repeat(["old", "new"], 1500)
    return pd.DataFrame({"days": days, "died": 1 * (days < 6000), "arm": arms, "silo": np.arange(3000) % 3})


def figures(result) -> list[ReportFigure]:
    return [part for part in exhibits(Wording(result), result["steps"][0]) if isinstance(part, ReportFigure)]


def nodes(figure, tag):
    return ElementTree.fromstring(f"<svg>{''.join(figure.body)}</svg>").findall(tag)


def lines_of(figure) -> list[dict[str, float]]:
    """Returns each line's texts with their places."""
    lines = {}
    for node in nodes(figure, "text"):
        lines.setdefault(node.get("y"), {})[node.text] = float(node.get("x"))
    return list(lines.values())


def test_numbers_at_risk_do_not_touch_and_the_whole_axis_has_ticks(tmp_path):
    step = CURVES | {"times": [365, 400, 1825]}
    [figure] = figures(rounded(tmp_path, trial(1200, 300), COLUMNS, {"survival": step}))
    lines = lines_of(figure)
    assert [str(day) for day in range(0, 6001, 1000)] in [list(line) for line in lines]
    *_, heading, old, _ = lines
    assert list(heading) == ["Number at risk at time", "0", "365", "1825"]
    assert list(old) == ["old", "1,500", "1,425", "1,135"]  # one death in five days
    assert all(right - left > 40 for left, right in pairwise(old.values()))
    assert "no room here" in figure.note
    assert [name for name, _ in figure.legend] == ["Arm = old", "Arm = new"]


def test_curves_of_rare_events_are_apart(tmp_path):
    [figure] = figures(rounded(tmp_path, trial(60, 30), COLUMNS, {"survival": CURVES}))
    ends = {line.get("class"): float(line.get("points").rpartition(",")[2]) for line in nodes(figure, "polyline")}
    assert np.ptp(list(ends.values())) > figure.height / 6
    assert "The vertical axis begins at 94%." in figure.note
    assert not any(word in figure.note for word in ("median", "≥"))


def test_a_caption_names_no_band_if_there_is_none(tmp_path):
    table = trial(300, 100).assign(patient=lambda it: it.index // 6)
    [figure] = figures(rounded(tmp_path, table, COLUMNS, {"survival": CURVES}, person="patient"))
    assert not nodes(figure, "polygon")
    assert "dashed line" in figure.note
    assert "band" not in figure.note + figure.title


def test_forest_plots_show_references_and_explain_what_is_hidden(tmp_path):
    table = cohort()
    table = table.drop(table.query("stage == 'III' and treated == 0").index[5:])
    table = table.drop(table.query("silo == 0").index[25:])
    step = {"glm": {"formula": "treated ~ stage + age"}}
    pooled, *by_silo = figures(rounded(tmp_path, table, COHORT, step, by_silo=True))
    lines = [list(line) for line in lines_of(pooled)]
    assert ["stage: I", "reference"] in lines
    assert ["stage: III", "*"] in lines
    assert "* Suppressed" in " ".join(pooled.context)
    assert ["silo-1", "*"] in [list(line) for line in lines_of(by_silo[0])]
    assert "* Suppressed" in by_silo[0].note


def test_each_square_of_a_forest_plot_is_centered_on_its_interval(tmp_path):
    result = analyse(tmp_path, cohort(), COHORT, {"glm": {"formula": "treated ~ age"}}, by_silo=True)
    pooled, by_silo = figures(result)
    for figure in (pooled, by_silo):
        intervals = [line for line in nodes(figure, "line") if line.get("class").startswith("line ")]
        assert intervals
        for square, interval in zip(nodes(figure, "rect"), intervals, strict=True):
            for axis, size in (("x", "width"), ("y", "height")):
                middle = (float(interval.get(f"{axis}1")) + float(interval.get(f"{axis}2"))) / 2
                assert float(square.get(axis)) + float(square.get(size)) / 2 == pytest.approx(middle, abs=0.3)
