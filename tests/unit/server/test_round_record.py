"""A round's record survives a restart as it was."""

import json

from hypothesis import given
from hypothesis import strategies as st

from umbel.core.round_record import PHASES, RoundRecord

from .things import record


def test_a_record_comes_back_from_the_state_file() -> None:
    made = record(3)
    again = RoundRecord.from_json(json.loads(json.dumps(made.to_json())))
    assert again.to_json() == made.to_json()
    assert again.counts == made.counts


def test_what_was_handed_out_does_not_change_with_the_record() -> None:
    made = record()
    handed, before = made.to_json(), json.dumps(made.to_json())
    made.withhold({"repeated": 2})
    made.train["loss"] = made.evaluate["loss"] = 9.0
    made.seconds["release"] = 9.0
    assert json.dumps(handed) == before


def test_a_record_of_an_open_round_has_zero_counts() -> None:
    data = RoundRecord(1, 1, 5.0).to_json()
    assert [data[name] for name in ("invited", "full", "partial", "declined", "timedOut", "lost")] == [0] * 6
    assert data["seconds"] == dict.fromkeys(PHASES, 0.0)


def test_laps_add_up_to_the_time_that_passed() -> None:
    made = RoundRecord(1, 1, 0.0, mark=10.0)
    for phase, now in (("train", 12.0), ("close", 12.5), ("train", 16.0)):
        made.lap(phase, now)
    assert (made.seconds["train"], made.seconds["close"]) == (2.0 + 3.5, 0.5)


@given(st.lists(st.dictionaries(st.sampled_from(["a", "b"]), st.integers(0, 3))))
def test_withheld_values_are_summed_by_reason(given_reasons: list[dict[str, int]]) -> None:
    made = RoundRecord(1, 1, 0.0)
    for reasons in given_reasons:
        made.withhold(reasons)
    assert sum(made.withheld.values()) == sum(sum(reasons.values()) for reasons in given_reasons)
    assert 0 not in made.withheld.values()
