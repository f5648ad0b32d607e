"""The table reader and the report of an analysis can be imported by their paths of Umbel 0.3."""

from __future__ import annotations

import importlib

import pytest


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("analytics.tables.table", "tables.table"),
        ("analytics.tables.sheets.xlsx", "tables.sheets.xlsx"),
        ("analytics.tables.survey", "tables.overview"),
        ("analytics.reading", "tables.dataframe"),
        ("analytics.stock", "analytics.driver"),
        ("analytics.earlier.sending", "analytics.earlier_results.sending"),
        ("report.analysis", "analytics.report"),
        ("report.analysis.export", "analytics.report.export"),
    ],
)
def test_both_paths_give_one_module(old, new):
    assert importlib.import_module(f"umbel.{old}") is importlib.import_module(f"umbel.{new}")


def test_a_module_that_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError, match=r"umbel\.analytics\.tables\.nothing"):
        importlib.import_module("umbel.analytics.tables.nothing")
