"""The wording of the table of reasons. Other tests assert a reason's name."""

import re

import pytest

from umbel.status import reasons
from umbel.status.categories import Category
from umbel.status.decoder import find_exact_reason
from umbel.status.reasons import REASONS, Reason
from umbel.status.silos import SiloRow, warnings


@pytest.mark.parametrize("row", REASONS.values(), ids=REASONS)
def test_each_row_is_worded_for_its_readers(row: Reason) -> None:
    assert re.fullmatch(r"[A-Z][A-Za-z]{1,62}", row.name), "a condition's reason, and a row's in the CRD"
    assert row.cause or row.note, "the manual needs an entry"
    assert re.fullmatch(r"([^|\n]+\.)?", row.note), "a note is made of sentences, in one cell of a table"
    if row.cause is not None:
        assert re.findall(r"[{}]", row.cause.text) == ["{", "}"], "the silos are named once"
        assert row.cause.remedy
        assert not any(part.endswith(".") for part in row.cause), "the parts are joined by semicolons"
    if row.category in (Category.APPROVAL, Category.DENIED, Category.REFUSED):
        assert row.message, "the agent reports it in the condition Accepted"
    if row.category.needs_action:
        assert not row.is_wait, "the author is told who can act"


def test_an_unknown_reason_is_kept_and_needs_action() -> None:
    row = SiloRow.read({"name": "a", "state": "Ended", "rounds": "None", "reason": "MoonIsFull"})
    assert (row.reason, row.category, row.needs_action) == ("MoonIsFull", "Unknown", True)
    assert len(warnings([row])) == 1
    assert "MoonIsFull" not in reasons.REASONS


@pytest.mark.parametrize(
    ("reason", "message", "exact"),
    [  # as an agent of 0.11.0 writes them
        ("Starting", "the silo takes a snapshot of its data", "TakingSnapshot"),
        (
            "Denied",
            "the silo's administrator denied an earlier version, and has not lifted that denial",
            "DeniedEarlier",
        ),
        ("Denied", "the silo's administrator requested changes, and will review the next version", "ChangesRequested"),
        ("Denied", "the silo's administrator denied the job", "Denied"),
    ],
)
def test_an_older_agents_message_gives_the_reason(reason: str, message: str, exact: str) -> None:  # compat(0.11)
    assert find_exact_reason(reason, message) == exact
