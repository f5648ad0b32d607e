"""The learning curve is bounded, covers the whole job, and has only values that a round has released."""

import json
from typing import Any

import pytest

from umbel.core.round_record import RoundRecord
from umbel.server.curve import MOST_POINTS, curve_of
from umbel.server.released_rounds import ReleasedRounds
from umbel.server.storage.upgrade import upgrade_state


def records(total: int, every: int = 1) -> list[dict[str, Any]]:
    return [
        {"round": number, "train": {"loss": number}, "evaluate": {} if number % every else {"loss": -number}}
        for number in range(1, total + 1)
    ]


@pytest.mark.parametrize(
    ("total", "rounds"), [(1, [1]), (32, range(1, 33)), (64, [1, *range(2, 65, 2)]), (65, [1, *range(4, 65, 4), 65])]
)
def test_the_rounds_that_are_kept(total: int, rounds: list[int]) -> None:
    expected = tuple({"round": n, "train": {"loss": n}, "evaluate": {"loss": -n}} for n in rounds)
    assert curve_of(records(total)) == expected


@pytest.mark.parametrize("total", [33, 100, 1024, 1025, 5000])
def test_a_long_job_has_few_points_from_its_first_round_to_its_last(total: int) -> None:
    rounds = [point["round"] for point in curve_of(records(total))]
    assert MOST_POINTS // 2 < len(rounds) <= MOST_POINTS
    assert (rounds[0], rounds[-1]) == (1, total)
    assert rounds == sorted(set(rounds))


def test_rare_evaluations_are_kept() -> None:
    curve = curve_of(records(500, every=25))
    assert [point["round"] for point in curve if "evaluate" in point] == list(range(25, 501, 25))


def test_withheld_values_make_no_point() -> None:
    assert curve_of([{"round": 1, "train": {}, "evaluate": {}}]) == ()


def test_an_evaluation_after_a_restart_completes_its_round() -> None:
    curve = curve_of([{"round": 1, "train": {"loss": 2}}, {"round": 1, "evaluate": {"loss": 3}}])
    assert curve == ({"round": 1, "train": {"loss": 2}, "evaluate": {"loss": 3}},)


def test_rounds_that_are_trained_again_replace_their_points() -> None:
    again = {"round": 2, "train": {"loss": 9}}
    assert curve_of([*records(3), again]) == (records(1)[0], again)


def test_the_curve_survives_a_restart_and_is_rebuilt_from_an_older_state() -> None:
    released = ReleasedRounds()
    for number in range(1, 31):
        released = released.after(RoundRecord(number, 1, 0.0, train={"loss": 1 / number}))
    saved = json.loads(json.dumps(released.to_json()))
    assert [point["round"] for point in ReleasedRounds.from_json(saved).curve] == list(range(1, 31))
    del saved["curve"]
    assert ReleasedRounds.from_json(upgrade_state({"board": saved})["board"]).curve == released.curve[-20:]
