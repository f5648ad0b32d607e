"""Which volumes `umbel model prune` and `remove` delete. The API server is in memory; tests/api has a real one."""

import asyncio
import inspect
import io
import json
from typing import Any
from unittest.mock import AsyncMock

import click
import pytest
from click.testing import CliRunner
from commands import umbel

from umbel_operator.api import names
from umbel_operator.api.conditions import seconds
from umbel_operator.cli import prune_options
from umbel_operator.cli.results import model, volumes
from umbel_operator.hub.control.executor import PlanExecutor
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import ApiError, Object

from .api_fake import Api

CLAIM = "PersistentVolumeClaim"
EVERYTHING = ["--all-users", "--include-newest", "--include-unfetched", "--include-unknown"]
# Click 8.1 captures stderr separately only on request. Later versions always do, and reject the option.
SEPARATE_STDERR = {"mix_stderr": False} if "mix_stderr" in inspect.signature(CliRunner).parameters else {}


class Hub(Api):
    """A hub at which the caller is ada, on 20 January."""

    def now(self) -> float:
        return seconds("2027-01-20T00:00:00Z")

    async def request(self, *_: Any, **__: Any) -> Object:
        return {"status": {"userInfo": {"username": "ada"}}}

    def add_job(
        self, day: int, state: str = "Complete", *, by: str = "ada", fetched: bool = True, rounds: int = 3
    ) -> Object:
        """Adds the job "study" with its volume. The day of January is also its uid."""
        uid, time = f"{day:02}", f"2027-01-{day:02}T00:00:00Z"
        self.put(
            CLAIM,
            f"study-model-{uid}",
            "default",
            labels={names.COMPONENT: "model", names.JOB: "study", names.JOB_UID: uid, names.MANAGED_BY: "umbel"},
            meta={"creationTimestamp": time, "annotations": {names.FINISHED: time} if state == "Complete" else {}},
            spec={"resources": {"requests": {"storage": "10Gi"}}},
        )
        condition = {"type": "Admitted", "status": "False"} if state == "Waiting" else {"type": state, "status": "True"}
        # An unfetched job has the mark of the job from which its manifest was copied.
        annotations = {names.SUBMITTER: by, names.FETCHED: uid if fetched else "another"}
        status = {"conditions": [condition], "round": {"number": rounds}}
        return self.put(
            "FederatedJob", "study", "default", meta={"uid": uid, "annotations": annotations}, spec={}, status=status
        )

    def delete_job(self) -> None:
        """Deletes the job on the day of its creation, and lets the operator clean up."""
        job = self.one("FederatedJob", "study")
        job["metadata"]["deletionTimestamp"] = f"2027-01-{job['metadata']['uid']}T12:00:00Z"
        asyncio.run(PlanExecutor(self, None, HubSettings()).remove(job, []))  # type: ignore[arg-type]
        self.gone("FederatedJob", "study")

    def add_deleted(self, day: int, state: str = "Complete", **details: Any) -> None:
        self.add_job(day, state, **details)
        self.delete_job()

    def days(self) -> list[int]:
        return sorted(int(name[-2:]) for name in self.names(CLAIM))


@pytest.fixture
def hub(monkeypatch: pytest.MonkeyPatch) -> Hub:
    """Has two complete, fetched and deleted jobs of ada."""
    made = Hub()
    monkeypatch.setattr(model, "with_hub", lambda _, __, work: asyncio.run(work(made)))
    made.add_deleted(1)
    made.add_deleted(9)
    return made


def prune(*options: str, fails: bool = False) -> str:
    return umbel("model", "prune", "-n", "default", *options, fails=fails)


@pytest.mark.parametrize(
    ("options", "left"),
    [
        ([], [2, 3, 4, 6, 9]),
        (["--all-users"], [2, 3, 4, 6, 9]),
        (["--all-users", "--include-newest"], [3, 4, 6]),
        (["--include-unfetched"], [2, 4, 9]),
        (["--include-unknown"], [2, 3, 4, 6, 9]),
        (["--include-unknown", "--include-newest"], [2, 3, 6]),
        (["--include-newest"], [2, 3, 4, 6]),
        (["study", *EVERYTHING], []),
        (["--older-than=15d", *EVERYTHING], [5, 6, 9]),
        (["other", *EVERYTHING], [1, 2, 3, 4, 5, 6, 9]),
        (["--dry-run"], [1, 2, 3, 4, 5, 6, 9]),
    ],
)
def test_each_flag_lifts_one_protection(hub: Hub, options: list[str], left: list[int]) -> None:
    hub.add_deleted(2, by="grace")
    hub.add_deleted(3, fetched=False)
    hub.add_job(4)
    hub.gone("FederatedJob", "study")  # as under an earlier operator
    hub.add_deleted(5, "Waiting", fetched=False, rounds=0)
    hub.add_deleted(6, "Admitted", fetched=False, rounds=0)  # its server may have been ahead of the status
    prune("--yes", *options)
    assert hub.days() == left


@pytest.mark.parametrize(("state", "left"), [("Complete", [11]), ("Failed", [9, 10, 11]), ("Admitted", [9, 10, 11])])
def test_only_a_complete_job_displaces_a_complete_model(hub: Hub, state: str, left: list[int]) -> None:
    hub.add_deleted(10, "Failed")
    hub.add_job(11, state)
    prune("--yes")
    assert hub.days() == left


@pytest.mark.parametrize(
    ("reason", "is_restored", "is_kept"),
    [
        ("TooManyFailures", False, False),
        ("TooManyFailures", True, True),
        ("DeadlineExceeded", False, True),
        ("ServerMisconfigured", False, True),
    ],
)
def test_a_failed_job_may_have_trained_beyond_its_status(
    hub: Hub, reason: str, is_restored: bool, is_kept: bool
) -> None:
    job = hub.add_job(10, "Failed", fetched=False, rounds=0)
    job["status"]["conditions"][0]["reason"] = reason
    if is_restored:
        job["status"][names.ORIGINAL_UID], job["metadata"]["uid"] = "10", "11"
    hub.delete_job()
    prune("--yes", "--include-newest")
    assert hub.days() == ([10] if is_kept else [])


@pytest.mark.parametrize("result", [{"round": 0}, {"round": 2, "path": "job/results/result.json"}])
def test_an_evaluation_or_analysis_does_not_displace_a_trained_model(hub: Hub, result: Object) -> None:
    hub.add_deleted(10)
    hub.one(CLAIM, "study-model-10")["metadata"]["annotations"][names.MODEL] = json.dumps(result)
    prune("--yes")
    assert hub.days() == [9, 10]


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize(("by", "left"), [("ada", [10]), ("grace", [9, 10]), ("", [9, 10])])
def test_only_the_same_submitter_displaces_a_model(hub: Hub, by: str, left: list[int], is_deleted: bool) -> None:
    hub.add_job(10, by=by)
    if is_deleted:
        hub.delete_job()
    prune("--yes", "--all-users")
    assert hub.days() == left


def test_no_flag_removes_what_a_job_has_or_continues_from(hub: Hub) -> None:
    hub.add_job(10)
    hub.put("FederatedJob", "more", "default", status={"continues": {"name": "study", "uid": "01"}})
    assert "keep: job more continues from it" in prune("--yes", *EVERYTHING)
    assert hub.days() == [1, 10]


def test_bad_input_removes_nothing(hub: Hub) -> None:
    assert "add --yes to remove 1 of these (10Gi)" in prune(fails=True)
    assert "like 30d" in prune("--yes", "--older-than=30", fails=True)
    hub.absent.add("FederatedJob")
    assert "nothing was removed" in prune("--yes", *EVERYTHING, fails=True)
    assert hub.days() == [1, 9]


@pytest.mark.parametrize(("answer", "left"), [("y\n", [9]), ("\n", [1, 9])])
def test_it_asks_in_a_terminal(hub: Hub, monkeypatch: pytest.MonkeyPatch, answer: str, left: list[int]) -> None:
    monkeypatch.setattr(prune_options, "has_terminal", lambda: True)
    CliRunner().invoke(model.prune, ["-n", "default"], input=answer, catch_exceptions=False)
    assert hub.days() == left


def test_changes_during_the_question_remove_nothing_more(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    def answer_late(*_: Any, **__: Any) -> bool:
        hub.add_deleted(10)
        hub.put("FederatedJob", "study", "default", status={names.ORIGINAL_UID: "01"})  # restored from a backup
        return True

    monkeypatch.setattr(prune_options, "has_terminal", lambda: True)
    monkeypatch.setattr(click, "confirm", answer_late)
    assert "study-model-01: skipped" in prune()
    assert hub.days() == [1, 9, 10]


@pytest.mark.parametrize(
    ("case", "left"), [("ended", []), ("deleted", []), ("running", [10]), ("best", [10]), ("fails", [10])]
)
def test_only_a_copy_of_the_last_model_counts_as_fetched(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, case: str, left: list[int]
) -> None:
    error = ApiError(0, "Unreachable", "") if case == "fails" else None
    monkeypatch.setattr(volumes, "fetch", AsyncMock(return_value=(3, "sha256:0"), side_effect=error))
    hub.add_job(10, "Admitted" if case == "running" else "Complete", fetched=False)
    if case == "deleted":
        hub.delete_job()
    done = CliRunner().invoke(model.get, ["study", "-n", "default", "--uid=10", *["--best"] * (case == "best")])
    assert done.exception is error
    if case != "deleted":
        hub.delete_job()
    prune("--yes", "--include-newest")
    assert hub.days() == left


def test_a_colleagues_copy_does_not_count_as_fetched(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volumes, "fetch", AsyncMock(return_value=(3, "sha256:0")))
    hub.add_job(10, by="grace", fetched=False)
    umbel("model", "get", "study", "-n", "default", "--uid=10")
    hub.delete_job()
    umbel("model", "get", "study", "-n", "default", "--uid=10")
    prune("--yes", "--all-users", "--include-newest")
    assert hub.days() == [10]


@pytest.mark.parametrize("state", ["Complete", "Failed"])
@pytest.mark.parametrize(("best_round", "left"), [(1, [10]), (3, [])])
def test_a_copy_of_the_last_model_does_not_cover_another_best_model(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, state: str, best_round: int, left: list[int]
) -> None:
    monkeypatch.setattr(volumes, "fetch", AsyncMock(return_value=(3, "sha256:0")))
    hub.add_job(10, state, fetched=False)
    annotations = hub.one(CLAIM, "study-model-10")["metadata"]["annotations"]
    if state == "Complete":
        annotations[names.MODEL] = json.dumps({"round": 3, "best": {"round": best_round}})
    else:
        annotations[names.FAILURE] = json.dumps({"round": 3, "bestRound": best_round})
    umbel("model", "get", "study", "-n", "default", "--uid=10")
    hub.delete_job()
    prune("--yes", "--include-newest")
    assert hub.days() == left


def test_a_rejected_annotation_does_not_block_a_deletion(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hub, "patch", AsyncMock(side_effect=ApiError(403, "Forbidden", "by a policy")))
    hub.add_deleted(2)
    assert "keep: unknown (--include-unknown)" in prune("--yes")


@pytest.mark.parametrize(("answer", "left"), [("01\n", [9, 10]), ("", [1, 9, 10])])
def test_remove_asks_which_volume(hub: Hub, monkeypatch: pytest.MonkeyPatch, answer: str, left: list[int]) -> None:
    hub.add_job(10)
    monkeypatch.setattr(model, "has_terminal", lambda: True)
    # Not CliRunner: in Click 8.1 it never signals the end of input, so the prompt would repeat forever.
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    with pytest.raises(SystemExit) as exited:
        model.rm.main(["study", "-n", "default"])
    assert exited.value.code == (0 if answer else 1)
    assert hub.days() == left


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize(
    ("by", "is_terminal", "options", "answer", "is_removed"),
    [
        ("grace", True, [], "\n", False),
        ("grace", True, [], "y\n", True),
        ("grace", True, ["--yes"], "", True),
        ("grace", False, ["--yes"], "", True),
        ("ada", True, [], "", True),
    ],
)
def test_remove_names_another_submitter_and_asks_in_a_terminal(
    hub: Hub,
    monkeypatch: pytest.MonkeyPatch,
    by: str,
    is_terminal: bool,
    options: list[str],
    answer: str,
    is_removed: bool,
    is_deleted: bool,
) -> None:
    hub.add_job(10, by=by)
    if is_deleted:
        hub.delete_job()
    monkeypatch.setattr(model, "has_terminal", lambda: is_terminal)
    done = CliRunner(**SEPARATE_STDERR).invoke(model.rm, ["study", "-n", "default", "--uid=10", *options], input=answer)
    assert done.exit_code == 0
    assert ("a job that grace submitted" in done.stderr) == (by == "grace")
    assert hub.days() == ([1, 9] if is_removed else [1, 9, 10])
    if not is_terminal:
        assert done.stdout == "study-model-10: removed\n"


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize(
    ("job", "needs_yes"),
    [
        ({"by": "grace"}, True),
        ({"fetched": False}, True),
        ({"state": "Failed", "fetched": False}, True),
        ({"state": "Failed", "fetched": False, "rounds": 0}, False),
        ({}, False),
    ],
)
def test_without_a_terminal_remove_needs_yes_to_lose_work(
    hub: Hub, job: dict[str, Any], needs_yes: bool, is_deleted: bool
) -> None:
    hub.add_job(10, **job)
    if is_deleted:
        hub.delete_job()
    command = ("model", "remove", "study", "-n", "default", "--uid=10")
    if needs_yes:
        assert "add --yes" in umbel(*command, fails=True)
        assert hub.days() == [1, 9, 10]
    umbel(*command, *["--yes"] * needs_yes)
    assert hub.days() == [1, 9]


@pytest.mark.parametrize("by", ["ada", "grace"])
def test_get_says_when_the_name_has_passed_to_a_colleague(hub: Hub, monkeypatch: pytest.MonkeyPatch, by: str) -> None:
    monkeypatch.setattr(volumes, "fetch", AsyncMock(return_value=(3, "sha256:0")))
    hub.add_job(10, by=by)
    done = CliRunner(**SEPARATE_STDERR).invoke(model.get, ["study", "-n", "default"])
    assert done.stdout == "study.safetensors: round 3, sha256:0\n"
    if by == "ada":
        assert done.stderr == ""
    else:
        assert "now a job of grace" in done.stderr
        assert "09 (created 2027-01-09" in done.stderr


def test_remove_does_not_ask_about_the_only_volume(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    hub.gone(CLAIM, "study-model-01")
    monkeypatch.setattr(model, "has_terminal", lambda: True)
    done = CliRunner().invoke(model.rm, ["study", "-n", "default"], input="")
    assert (done.output, hub.days()) == ("study-model-09: removed\n", [])
