"""What is shown while a job runs."""

import io
from typing import Any

import pytest
from rich.console import Console

from umbel.report import records
from umbel.report.units import as_duration
from umbel.runner import progress
from umbel.runner.status_reader import parse_status


def record(number: int, attempt: int = 1, **more: Any) -> dict[str, Any]:
    return {
        "round": number,
        "attempt": attempt,
        "outcome": "Committed",
        "invited": 10,
        "full": 9,
        "train": {"loss": 0.5},
        "evaluate": {"loss": 0.25, "accuracy": 0.9},
    } | more


def said(*history: dict[str, Any], **more: Any) -> progress.Status:
    facts = {"phase": "Training", "round": 3, "total": 20, "members": 10, "connected": 9, "invited": 10}
    return parse_status(facts | {"secondsToDeadline": 41.6, "history": list(history)} | more)


def test_one_line_a_round_and_only_once(capsys: pytest.CaptureFixture[str]) -> None:
    plain = progress.PlainPresenter()
    plain.show(said(record(1)))
    plain.show(said(record(1)))
    plain.show(said(record(1), record(2)))
    assert capsys.readouterr().out.splitlines() == [
        "round 1/20   9/10 updates   loss 0.25   accuracy 0.9",
        "round 2/20   9/10 updates   loss 0.25   accuracy 0.9",
    ]


def test_a_resumed_run_tells_only_what_is_new(capsys: pytest.CaptureFixture[str]) -> None:
    progress.PlainPresenter(told=(1, 1)).show(said(record(1), record(2)))
    assert capsys.readouterr().out.startswith("round 2/20")


def test_an_abandoned_attempt_says_why() -> None:
    rounds = progress.NewRounds()
    now = said(record(1, outcome="Abandoned", reason="QuorumMissed", train={}, evaluate={}), record(1, 2))
    told = [progress.line(r, now) for r in rounds.new(now)]
    assert told[0].endswith("abandoned (QuorumMissed)")
    assert "abandoned" not in told[1]


def test_training_metrics_are_labelled_as_such() -> None:
    assert records.labelled(said(record(1)).history[0]) == {"loss": 0.25, "accuracy": 0.9}
    assert records.labelled(said(record(1, evaluate={})).history[0]) == {"training loss": 0.5}


def test_the_final_model_has_no_numbers_of_an_earlier_one() -> None:
    history = said(record(1), record(2, evaluate={}), record(3, outcome="Abandoned")).history
    assert records.final(history[:1]) == {"loss": 0.25, "accuracy": 0.9}
    assert records.final(history) == {}


def test_quiet_shows_no_round_but_a_dead_process(capsys: pytest.CaptureFixture[str]) -> None:
    quiet = progress.QuietPresenter()
    quiet.show(said(record(1)))
    quiet.note("a was killed by SIGKILL")
    assert capsys.readouterr() == ("", "a was killed by SIGKILL\n")


def test_the_terminal_shows_round_members_deadline_and_metrics() -> None:
    console = Console(file=io.StringIO(), width=120, color_system=None)
    console.print(progress.render("digits", said(record(1), record(2, full=7, partial=1))))
    text = console.file.getvalue()  # type: ignore[attr-defined]
    for part in (
        "digits",
        "Training",
        "round 3/20",
        "9/10 connected",
        "10 invited",
        "42 s",
        "0.25",
        "0.9",
        "8/10",
    ):
        assert part in text


def test_a_status_before_the_first_round_is_shown_too() -> None:
    console = Console(file=io.StringIO(), width=120, color_system=None)
    console.print(progress.render("digits", parse_status({"phase": "Gathering", "secondsToDeadline": None})))
    assert "Gathering" in console.file.getvalue()  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0 s"),
        (-3, "0 s"),
        (59.6, "1 min"),
        (90, "1 min 30 s"),
        (10743, "2 h 59 min"),
        (86459, "1 d"),
        (795600, "9 d 5 h"),
    ],
)
def test_a_duration_has_its_two_largest_units(seconds: float, text: str) -> None:
    assert as_duration(seconds) == text


def test_the_terminal_shows_the_deadline_and_the_expected_end() -> None:
    console = Console(file=io.StringIO(), width=120, color_system=None)
    console.print(progress.render("digits", said(secondsToDeadline=10743, secondsToEnd=795600)))
    text = console.file.getvalue()  # type: ignore[attr-defined]
    assert "9/10 connected, 10 invited, deadline in 2 h 59 min, job expected to end in 9 d 5 h" in text


def test_the_total_of_a_job_that_may_end_early_is_only_a_limit() -> None:
    now = said(secondsToDeadline=None, secondsToEnd=7200, mayEndEarly=True)
    assert progress.times_left(now) == "job expected to end in 2 h, unless it stops early"


def test_without_a_terminal_only_a_long_round_says_its_deadline(capsys: pytest.CaptureFixture[str]) -> None:
    clock = [0.0]
    plain = progress.PlainPresenter(clock=lambda: clock[0])
    for clock[0], number in ((0, 1), (59, 1), (60, 2), (119, 2), (120, 2), (900, 2)):
        plain.show(said(round=number, secondsToDeadline=10743, secondsToEnd=86400))
    assert capsys.readouterr() == ("", "training in round 2: deadline in 2 h 59 min, job expected to end in 1 d\n")


def test_a_silo_that_was_absent_counts_in_the_line() -> None:
    now = said(record(1, invited=4, full=3, partial=1, absent=1))
    assert "   4/5 updates (1 cut short, 1 absent)   " in progress.line(now.history[0], now)


@pytest.mark.parametrize(("total", "has_progress"), [(20, True), (0, False)])
def test_only_a_training_job_shows_progress_before_round_1(total: int, has_progress: bool) -> None:
    console = Console(file=io.StringIO(), width=120, record=True)
    console.print(progress.render("digits", said(phase="Gathering", round=0, total=total)))
    assert (f"round 0/{total}" in console.export_text()) == has_progress


@pytest.mark.parametrize(
    ("metrics", "expected"), [({"loss": 2.0}, "evaluated in the test silos"), ({}, "final model not evaluated")]
)
def test_a_trained_model_with_results_only_from_test_silos_counts_as_evaluated(
    metrics: dict[str, float], expected: str
) -> None:
    last = records.parse(record(2, evaluate={}, external={"examples": 60, "metrics": metrics, "intervals": {}}))
    assert progress.measured(2, [last]) == f"2 rounds, {expected}"
