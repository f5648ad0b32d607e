"""Under DP-SGD, nothing that a silo sends or the server publishes tells neighboring datasets apart."""

import math
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from neighbors.earlier_release import list_differences_in_0_6
from neighbors.observing import list_differences
from neighbors.rows import ORDINARY, observe_silo

pytestmark = pytest.mark.frameworks

VALUES = st.sampled_from([0.0, math.nan, math.inf, -1e30, 1e-40])
ROWS = st.tuples(VALUES, st.integers(0, 1), st.none() | VALUES)


@pytest.fixture(scope="module", params=["Example", "Person", "own loop", "masked"])
def ordinary(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> tuple[str, dict]:
    seen = observe_silo(tmp_path_factory.mktemp("ordinary"), request.param, [ORDINARY])
    has_metrics = "words {" if request.param == "masked" else "recall#0"
    assert any(has_metrics in message for message in seen["messages"]["s0"])
    return request.param, seen


@settings(max_examples=max(1, settings.default.max_examples // 8))
@given(rows=st.lists(ROWS, min_size=1, max_size=9))
@example(rows=[(0.0, 0, None)])
@example(rows=[(math.nan, 1, math.nan)])
@example(rows=[(1e30, 1, 1e30)] * 9)
def test_one_unit_changes_nothing_that_leaves_the_silo(ordinary, tmp_path_factory, rows) -> None:
    kind, seen = ordinary
    assert not list_differences(seen, observe_silo(tmp_path_factory.mktemp("neighbor"), kind, rows))


@pytest.mark.process
def test_release_0_6_fails_this_test(tmp_path: Path) -> None:
    """There a held-out row with a NaN failed the evaluation."""
    differences = list_differences_in_0_6("neighbors.rows", [[ORDINARY], [(math.nan, 1, math.nan)]], tmp_path)
    assert "decline" in differences
    assert "/history/1/evaluate" in differences
