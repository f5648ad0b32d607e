"""Under unit: Member, nothing but noised sums tells two datasets apart that differ in one member.

The pairs keep what the manual says is not hidden: the number of examples, and that no update is refused.
"""

import math
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from neighbors.earlier_release import list_differences_in_0_6
from neighbors.observing import list_differences, observe_members

ORDINARY = {"step": 0.001, "spread": 0.001, "metrics": {"accuracy": 0.7, "score": 0.2, "loss": 1.0}, "labels": [0, 1]}
EMPTY = {"step": 0.0, "spread": 0.0, "metrics": {}, "labels": [0, 0]}
VALUES = st.sampled_from([math.nan, math.inf, -1e300, 0.0, 0.9])
MEMBERS = st.fixed_dictionaries(
    {
        "step": st.sampled_from([0.0, 1e-30, 500.0]),
        "spread": st.sampled_from([0.0, 10.0]),
        "metrics": st.dictionaries(st.sampled_from(["accuracy", "score", "recall", "loss", "undeclared"]), VALUES),
        "labels": st.sampled_from([[0, 0], [1, 1], [1, 0]]),
    }
)


@pytest.fixture(scope="module")
def ordinary(tmp_path_factory: pytest.TempPathFactory) -> dict:
    seen = observe_members(tmp_path_factory.mktemp("ordinary"), [ORDINARY] * 3)
    assert seen["history"][-1]["evaluate"].keys() == {"accuracy", "recall", "auc", "score"}
    return seen


@settings(max_examples=max(1, settings.default.max_examples // 8))
@given(member=MEMBERS)
@example(member=EMPTY)
@example(member=ORDINARY | {"step": 500.0, "metrics": {"accuracy": math.nan, "score": 1e300}})
def test_one_member_changes_nothing_that_is_published(ordinary, tmp_path_factory, member) -> None:
    neighbor = observe_members(tmp_path_factory.mktemp("neighbor"), [ORDINARY, ORDINARY, member])
    assert not list_differences(ordinary, neighbor)


@pytest.mark.process
def test_release_0_6_fails_this_test(tmp_path: Path) -> None:
    datasets = [[ORDINARY] * 3, [ORDINARY, ORDINARY, EMPTY]]
    differences = list_differences_in_0_6("neighbors.observing", datasets, tmp_path)
    for leak in ("/history/1/noise/accuracy", "/history/1/best", "/history/0/bytesUp"):
        assert leak in differences
