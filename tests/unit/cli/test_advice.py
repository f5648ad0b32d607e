"""`umbel run` prints each piece of advice once, and names the silo that first reported it."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from umbel.client.reporting.notices import CODE, METRIC, Notices
from umbel.job import FederatedJob, parse, resolve
from umbel.runner.advising_presenter import MOST, AdvisingPresenter, SiloNotices
from umbel.runner.progress import QuietPresenter, Status
from umbel.runner.status_reader import parse_status

SILOS = ("a", "b", "c")


def job(**more: Any) -> FederatedJob:
    spec = {"app": {"client": "client:app"}, "silos": [{"name": name, "dataset": "d"} for name in SILOS]} | more
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    return resolve(parse(manifest))


def advising(folder: Path, clock: Callable[[], float] = lambda: 0.0) -> AdvisingPresenter:
    for name in SILOS:
        (folder / name).mkdir(exist_ok=True)
    silos = SiloNotices({name: (folder / name, Path(f"{name}.log")) for name in SILOS})
    return AdvisingPresenter(QuietPresenter(), job(), silos, clock=clock)


def said(**more: Any) -> Status:
    return parse_status({"phase": "Training", "members": 3, "connected": 3} | more)


def test_a_common_notice_is_shown_once_and_a_code_error_names_its_log(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    advice = advising(tmp_path)
    for name in SILOS:
        Notices(tmp_path / name).tell(METRIC, f"accuracy is 8{name}", "accuracy clipped")
    Notices(tmp_path / "b").tell(CODE, "the client's code raised KeyError: 'x'")
    advice.show(said())
    advice.show(said())
    assert capsys.readouterr().err.splitlines() == [
        "a: accuracy is 8a",
        "b: the client's code raised KeyError: 'x' (see b.log)",
    ]


def test_a_resumed_run_does_not_repeat_what_was_told_before(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "a").mkdir()
    Notices(tmp_path / "a").tell(CODE, "old")
    advice = advising(tmp_path)
    Notices(tmp_path / "a").tell(CODE, "new")
    advice.close()  # also what was said after the last status
    assert capsys.readouterr().err.splitlines() == ["a: new (see a.log)"]


@pytest.mark.parametrize(("masks", "least"), [(None, 3), ("Everyone", 3), ("Quorum", 4)])
def test_the_threshold_of_a_withheld_metric_allows_for_dropouts_from_a_secure_sum(
    masks: str | None, least: int, capsys: pytest.CaptureFixture[str]
) -> None:
    four = job(
        silos=[{"name": name, "dataset": "d"} for name in "abcd"],
        rounds={"quorum": 4 if masks == "Everyone" else 3},
        privacy={"secureAggregation": masks} if masks else {},
    )
    record = {"round": 1, "invited": 4, "withheld": {"below_min_cohort": 1}}
    AdvisingPresenter(QuietPresenter(), four, SiloNotices({})).show(said(history=[record]))
    assert f"unless at least {least} silos with 11 examples" in capsys.readouterr().err


def test_a_flood_ends(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    advice, own = advising(tmp_path), Notices(tmp_path / "a")
    for number in range(MOST + 9):
        own.tell(METRIC, f"loss_{number}")
    advice.show(said())
    lines = capsys.readouterr().err.splitlines()
    assert (len(lines), lines[-1]) == (MOST + 1, "there are more notices in the silos' logs")


def test_the_reason_for_waiting_is_shown_once_and_not_while_clients_start(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    advice = advising(tmp_path, iter([0.0, 0.0, 19.0, 20.0, 21.0]).__next__)
    for connected, reason in (
        (0, "WaitingForMembers"),
        (0, "WaitingForMembers"),
        (1, "WaitingForMembers"),
        (1, "QuorumNotConnected"),
    ):
        message = f"{connected} of 3 members are connected"
        advice.show(said(phase="Gathering", reason=reason, message=message))
    assert capsys.readouterr().err == "no round can open yet: 1 of 3 members are connected\n"


def test_a_metric_that_is_withheld_is_not_missing_in_silence(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    record = {"round": 1, "outcome": "Committed", "withheld": {"below_min_cohort": 1}}
    advising(tmp_path).show(said(history=[record]))
    assert "unless at least 3 silos with 11 examples" in capsys.readouterr().err


def test_a_warning_is_said_whenever_it_appears_and_not_while_it_lasts(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    advice = advising(tmp_path)
    for text in ("1 silo", "1 silo", "2 silos", None, "1 silo"):
        advice.show(said(warnings={"SilosMissing": text} if text else {}))
    for _ in range(2):
        advice.show(said(phase="Complete", warnings={"SilosMissing": "in all"}))
    assert capsys.readouterr().err.splitlines() == ["1 silo", "1 silo", "in all"]


def test_a_stalled_round_names_the_silos_that_it_lacks(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    rows = [
        {"name": "berlin", "state": "Connected"},
        {"name": "lyon", "state": "Disconnected"},
        {"name": "oslo", "state": "Disconnected", "failure": "Memory"},
    ]
    advising(tmp_path).show(said(phase="Gathering", reason="QuorumNotEligible", message="too few", silos=rows))
    _, of_lyon, of_oslo = capsys.readouterr().err.split("; ")
    assert ("lyon" in of_lyon, "oslo ran out of memory" in of_oslo, "berlin" in of_lyon + of_oslo) == (
        True,
        True,
        False,
    )
