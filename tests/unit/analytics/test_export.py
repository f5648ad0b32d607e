"""The tables and figures of an analysis as files."""

import csv
from xml.etree import ElementTree

import numpy as np
import pytest
from analyses import COHORT, LUNG, analyse, cohort, lung, rounded

from umbel.analytics.report import page
from umbel.analytics.report.export import export
from umbel.errors import CliError

CURVES = {"survival": {"time": "time", "event": "status", "by": "sex", "resolution": 1}}
SVG = "{http://www.w3.org/2000/svg}"


def rows_of(path):
    return list(csv.reader(path.read_text("utf-8-sig").splitlines()))


def said_in(path):
    return " ".join(node.text for node in ElementTree.parse(path).iter(f"{SVG}text"))


def test_the_files_keep_weights_rounding_and_warnings(tmp_path):
    curves = {"time": "days", "event": "died", "by": "treated", "formula": "treated", "weights": "w"}
    steps = [
        {"describe": {"by": "treated", "columns": ["age"], "weights": "w"}},
        {"glm": {"formula": "cost ~ treated", "weights": "w", "robust": False}},
        {"survival": curves | {"weightedCurves": True}},
        {"survival": curves},
    ]
    result = rounded(tmp_path, cohort(), COHORT, *steps, by_silo=True)
    files = {path.name: path for path in export(result, tmp_path / "paper")}
    rules, *parts = files.pop("notes.txt").read_text("utf-8").split("\n\n")
    notes = {part.partition(":")[0]: part for part in parts}
    assert "Counts are rounded" in rules
    assert files.keys() <= notes.keys()
    assert "weighted by w" in notes["1-1-weighted-summary-by-treated.csv"]
    of_model = [name for name in files if name.startswith("2-") and "heterogeneity" not in name]
    assert len(of_model) == 4
    for name in of_model:
        assert "these standard errors are wrong" in (said_in(files[name]) if name.endswith(".svg") else notes[name])
    assert "The estimates are rounded." in said_in(files["2-2-coefficients.svg"])
    assert "weighted by w, and counts are not" in said_in(files["3-2-weighted-survival-with-95-confidence-bands.svg"])
    assert "are not weighted" in said_in(files["4-2-survival-with-95-confidence-bands.svg"])


def test_no_cell_is_a_formula_and_every_figure_stands_alone(tmp_path):
    columns = LUNG | {"sex": {"levels": [1, 2], "labels": ["=1+1", "-A1"]}, "age": {"label": "@../<age>\x01"}}
    steps = [{"describe": {"by": "sex", "columns": ["age"]}}, CURVES, {"glm": {"formula": "time ~ age"}}]
    result = analyse(tmp_path, lung(), columns, *steps, min_examples=1)
    files = {path.name: path for path in export(result, tmp_path / "paper")}
    assert {*files.values()} == {*(tmp_path / "paper").iterdir()}
    assert rows_of(files["2-1-kaplan-meier-estimates.csv"])[1:] == [
        ["'=1+1", "138", "112", "270", "210 to 306"],
        ["'-A1", "90", "53", "426", "345 to 524"],
    ]
    name, estimate, *_ = rows_of(files["3-1-linear-regression.csv"])[2]
    assert name.startswith("'@")
    assert estimate.startswith(f"\N{MINUS SIGN}{-np.polyfit(lung().age, lung().time, 1)[0]:.2f} (")
    drawn = {name: ElementTree.parse(path) for name, path in files.items() if name.endswith(".svg")}
    curves = drawn["2-2-survival-with-95-confidence-bands.svg"]
    assert {"=1+1", "Number at risk", "Log-rank p = 0.001"} <= {node.text for node in curves.iter(f"{SVG}text")}
    for figure in drawn.values():
        classes = {name for node in figure.iter() for name in node.get("class", "").split()}
        assert all(f".{name}" in figure.findtext(f"{SVG}style") for name in classes)
    with pytest.raises(CliError, match="specify a folder"):
        export(result, tmp_path / "silo-1.csv")


def test_a_group_without_a_curve_is_named(tmp_path):
    table = lung()
    table = table.drop(table.query("sex == 2").index[14:])
    assert "No curve for sex = 2: it would reveal" in page("lung", analyse(tmp_path, table, LUNG, CURVES))
