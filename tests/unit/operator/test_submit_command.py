"""Which jobs and volumes `umbel submit` deletes, and which job it marks as fetched.

The API server is in memory, and a mock reads the volumes.
"""

import asyncio
import io
import itertools
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import yaml
from commands import umbel
from unit.operator.api_fake import Api

from umbel import Job
from umbel.errors import CliError
from umbel_operator.api import names
from umbel_operator.api.conditions import Condition, merge, timestamp
from umbel_operator.cli.results import model, volumes
from umbel_operator.cli.submit import creating, jobs, replacing
from umbel_operator.kube import ApiError, Kube, Object, volume_reader

JOB = "FederatedJob"
VOLUME = "PersistentVolumeClaim"


def status_of(state: str, rounds: int = 0) -> Object:
    has_ended = state in ("Complete", "Failed")
    condition = Condition(state, "True", "Ended") if has_ended else Condition("Progressing", "True", state)
    return {"conditions": merge((), [condition], 1, 1e9), "round": {"number": rounds, "total": 10}}


class Hub(Api):
    """Gives the jobs the uids 1, 2 and so on. Each job gets a volume, and at once the status ``next_status``."""

    def __init__(self) -> None:
        super().__init__()
        self.access = SimpleNamespace(namespace="lab", server="https://hub.example.org", context="hub")
        self.close = AsyncMock()
        self.read_files = AsyncMock(return_value=b"")
        self.now = lambda: 1e9
        self.user = "ada"
        self.rejects_jobs = False
        self.next_status = status_of("Failed", rounds=3)
        self._uids = map(str, itertools.count(1))

    async def request(self, method: str, path: str, **_: Any) -> Object:
        if path.endswith("federatedjobs") and self.rejects_jobs:
            raise ApiError(422, "Invalid", "the job is invalid")
        if path.endswith("selfsubjectreviews") and not self.user:
            raise ApiError(403, "Forbidden", "no reviews")
        return {"status": {"userInfo": {"username": self.user}}}

    async def create(self, job: Object) -> Object:
        await self.request("POST", "federatedjobs")
        assert "study" not in self.names(JOB)
        uid = next(self._uids)
        self.put(VOLUME, uid, "lab", labels={names.COMPONENT: "model", names.JOB: "study", names.JOB_UID: uid})
        fields = {"apiVersion": job["apiVersion"], "spec": job["spec"], "status": self.next_status}
        return self.put(JOB, "study", "lab", meta=job["metadata"] | {"uid": uid}, **fields)

    async def read_each(self, kube: Kube, claim: volume_reader.VolumeClaim, *paths: str) -> dict[str, bytes]:
        return {path: await self.read_files(kube, claim, path) for path in paths}

    @property
    def study(self) -> Object:
        return self.one(JOB, "study")["metadata"]


@pytest.fixture
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Hub:
    hub = Hub()
    monkeypatch.setattr(Kube, "from_kubeconfig", lambda *_: hub)
    monkeypatch.setattr(volume_reader, "read_files", hub.read_files)
    monkeypatch.setattr(volume_reader, "read_each", hub.read_each)
    monkeypatch.chdir(tmp_path)
    Path("job.yaml").write_text(Job("client:app", name="study", image="registry.example.org/study:1").yaml())
    return hub


def submit(*options: str) -> str:
    """Returns the command's messages. The jobs fail after some rounds, so that there is no model file to fetch."""
    return umbel("submit", ".", "--context=hub", *options, fails=True)


def test_no_wait_prints_only_the_name_and_leaves_a_directory_to_resume(hub: Hub) -> None:
    hub.next_status = status_of("WaitingForApproval")
    assert umbel("submit", ".", "--context=hub", "--no-wait", "--out=run") == "study\n"
    assert "omit --no-wait" in umbel("submit", "--resume=run", "--no-wait", fails=True)
    hub.one(JOB, "study")["status"] = status_of("Failed", rounds=3)
    assert "Failed: Ended" in umbel("submit", "--resume=run", fails=True)


@pytest.mark.usefixtures("hub")
def test_no_wait_keeps_the_output_of_the_build_off_standard_output(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("umbel.cli.submit._update_image", lambda *_: print("wrote Containerfile"))
    assert umbel("submit", ".", "--context=hub", "--no-wait", "--push=registry.example.org/study") == "study\n"


def test_an_own_fetched_job_is_replaced_and_keeps_its_volume(hub: Hub) -> None:
    submit()
    assert "`umbel model prune study -n lab`" in submit()
    assert (hub.study["uid"], hub.names(VOLUME)) == ("2", ["1", "2"])


@pytest.mark.parametrize(
    ("owner", "caller", "message"),
    [("ada", "grace", "ada has submitted"), ("ada", "", "ada has submitted"), ("", "grace", "names no submitter")],
)
def test_another_users_job_goes_only_with_replace(hub: Hub, owner: str, caller: str, message: str) -> None:
    hub.user = owner
    submit()
    hub.user = caller
    refusal = submit()
    assert message in refusal
    assert "--replace" not in refusal or not owner
    assert hub.study["uid"] == "1"
    assert "add --yes" in submit("--replace")
    assert hub.study["uid"] == "1"
    assert ("deleting the earlier job study of ada" in submit("--replace", "--yes")) == bool(owner)
    assert (hub.study["uid"], hub.names(VOLUME)) == ("2", ["1", "2"])


@pytest.mark.parametrize(
    ("server", "age", "spec", "waits"),
    [
        ("Reachable", 10, {}, True),
        ("Ended", 10, {}, False),
        ("Reachable", 121, {}, False),
        ("Reachable", 10, {"pool": {"name": "phones"}}, False),
    ],
)
def test_a_replacement_waits_for_the_final_downloads(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, server: str, age: int, spec: Object, waits: bool
) -> None:
    def status_with(reason: str) -> Object:
        conditions = [Condition("Complete", "True", "Ended"), Condition("ServerReady", "True", reason)]
        return {"conditions": merge((), conditions, 1, 1e9), "completionTime": timestamp(hub.now() - age)}

    async def finish_downloads(_: float) -> None:
        polled.append(hub.study["uid"])
        hub.one(JOB, "study")["status"] = status_with("Ended")

    polled: list[str] = []
    submit()
    hub.one(JOB, "study")["status"] = status_with(server)
    hub.one(JOB, "study")["spec"] |= spec
    monkeypatch.setattr(replacing, "asyncio", SimpleNamespace(sleep=finish_downloads, timeout=asyncio.timeout))
    assert ("for silos to download" in submit("--replace")) == waits
    assert (polled, hub.study["uid"]) == (["1"] * waits, "2")


def test_a_replacement_does_not_wait_for_an_offline_silo_forever(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    submit()
    conditions = merge(
        (), [Condition("Complete", "True", "Ended"), Condition("ServerReady", "True", "Reachable")], 1, 1e9
    )
    hub.one(JOB, "study")["status"] = {"conditions": conditions, "completionTime": timestamp(hub.now() + 3600)}
    monkeypatch.setattr(replacing, "RELEASE_SECONDS", 0.01)
    submit("--replace")
    assert hub.study["uid"] == "2"


def type_in_terminal(monkeypatch: pytest.MonkeyPatch, answer: str) -> None:
    monkeypatch.setattr(replacing, "has_terminal", lambda: True)
    monkeypatch.setattr(sys, "stdin", io.StringIO(answer))


@pytest.mark.parametrize(("owner", "shown"), [("ada", "ada"), ("", "an unknown user")])
@pytest.mark.parametrize(("answer", "uid"), [("y\n", "2"), ("n\n", "1"), ("\n", "1"), ("", "1")])
def test_in_a_terminal_replace_asks_before_deleting_another_users_job(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, owner: str, shown: str, answer: str, uid: str
) -> None:
    hub.user = owner
    submit()
    hub.one(JOB, "study")["status"] = status_of("Training", rounds=3)
    hub.user = "grace"
    type_in_terminal(monkeypatch, answer)
    question = f"by {shown}, and is Training; any model that it has trained stays on the hub. Delete it? [y/N]"
    assert question in submit("--replace")
    assert hub.study["uid"] == uid


@pytest.mark.parametrize("is_fetched", [False, True])
@pytest.mark.parametrize("in_terminal", [False, True])
def test_replace_says_that_a_model_without_retain_is_lost(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, in_terminal: bool, is_fetched: bool
) -> None:
    submit()
    hub.one(JOB, "study")["spec"]["model"] = {"retain": False}
    if not is_fetched:
        del hub.study["annotations"][names.FETCHED]
    hub.user = "grace"
    if in_terminal:
        type_in_terminal(monkeypatch, "n\n")
    said = submit("--replace", *([] if in_terminal else ["--yes"]))
    assert "is Failed; its model on the hub will be lost, because spec.model.retain is false" in said
    assert ("its submitter has not fetched it" in said) != is_fetched
    assert hub.study["uid"] == ("1" if in_terminal else "2")


def with_upload(status: Object, *, written: bool) -> Object:
    upload = Condition("OutputWritten", str(written), "Written" if written else "OutputFailed", "the store is down")
    return status | {"conditions": [*status["conditions"], *merge((), [upload], 1, 1e9)]}


@pytest.mark.parametrize(
    ("retain", "is_fetched", "status", "needs_yes"),
    [
        (False, False, status_of("Complete", rounds=3), True),
        (False, False, status_of("Training", rounds=3), True),
        (False, True, status_of("Complete", rounds=3), False),
        (False, False, status_of("WaitingForApproval"), False),
        (False, False, with_upload(status_of("Complete", rounds=3), written=True), False),
        (False, False, with_upload(status_of("Complete", rounds=3), written=False), False),  # its volume stays
        (True, False, status_of("Complete", rounds=3), False),
    ],
)
def test_without_a_terminal_replacing_an_own_job_needs_yes_only_to_lose_a_model(
    hub: Hub, retain: bool, is_fetched: bool, status: Object, needs_yes: bool
) -> None:
    submit()
    hub.one(JOB, "study")["spec"]["model"] = {"retain": retain}
    hub.one(JOB, "study")["status"] = status
    if not is_fetched:
        del hub.study["annotations"][names.FETCHED]
    if needs_yes:
        assert "add --yes" in submit("--replace")
        assert hub.study["uid"] == "1"
    submit("--replace", *["--yes"] * needs_yes)
    assert hub.study["uid"] == "2"


@pytest.mark.parametrize("written", [True, False])
def test_a_failed_upload_fails_the_commands_that_wait(hub: Hub, monkeypatch: pytest.MonkeyPatch, written: bool) -> None:
    monkeypatch.setattr(model, "RELEASE_SECONDS", 0)  # no server marks this hub's volumes as final
    hub.next_status = with_upload(status_of("Complete"), written=written)
    said = umbel("submit", ".", "--context=hub", "--out=run", fails=not written)
    assert ("The upload failed: the store is down" in said) != written
    umbel("status", "study", "--context=hub", "--wait", fails=not written)
    run = jobs.HubJobs(None, "hub").attach("study", None).wait(quiet=True)
    assert (run.outcome, run.output_error) == ("Complete", "" if written else "the store is down")
    assert run.warnings.count("the store is down") == (not written)


@pytest.mark.parametrize("may_list_silos", [True, False])
def test_unknown_silos_and_datasets_are_reported_before_the_question(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, may_list_silos: bool
) -> None:
    submit()
    manifest = yaml.safe_load(Path("job.yaml").read_text())
    manifest["spec"]["silos"] = [{"name": name, "dataset": "scans"} for name in ("right", "wrong", "silent", "absent")]
    Path("job.yaml").write_text(yaml.safe_dump(manifest))
    hub.put("Silo", "right", status={"datasets": ["scans"]})
    hub.put("Silo", "wrong", status={"datasets": ["notes"]})
    hub.put("Silo", "silent")
    hub.absent = set() if may_list_silos else {"Silo"}
    hub.user = "grace"
    type_in_terminal(monkeypatch, "n\n")
    before, _ = submit("--replace").split("Delete it?")
    warnings = [line.partition(";")[0] for line in before.splitlines() if line.startswith("warning: the ")]
    expected = [
        "warning: the job names a dataset that does not exist in wrong",
        "warning: the hub has no silo named absent",
    ]
    assert warnings == (expected if may_list_silos else [])


def test_ctrl_c_after_the_deletion_says_what_to_do(hub: Hub, capsys: pytest.CaptureFixture[str]) -> None:
    submit()
    manifest = yaml.safe_load(Path("job.yaml").read_text())
    hub.create = AsyncMock(side_effect=asyncio.CancelledError)  # as `BlockingHub` passes Ctrl-C on
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(replacing.replace_job(hub, manifest, None, replace=True, confirmed_uid=""))
    assert "and creating the new one. To submit the new job, run the same command again" in capsys.readouterr().err
    assert hub.names(JOB) == []


def test_after_the_volume_was_removed_every_command_points_to_replace(hub: Hub) -> None:
    hub.read_files.side_effect = CliError("no pod")
    submit("--out=first")
    hub.read_files.side_effect = None
    hub.one(JOB, "study")["status"] = status_of("Complete", rounds=3)
    assert "umbel model get" in umbel("status", "study", "--context=hub")
    hub.gone(VOLUME, "1")
    job = jobs.HubJobs(None, "hub").attach("study", None)
    with pytest.raises(CliError) as waited:
        job.wait(quiet=True)
    resumed = umbel("submit", "--resume=first", fails=True)
    for said in (resumed, submit(), umbel("status", "study", "--context=hub"), job.status(), str(waited.value)):
        assert "volume was removed" in said
        assert "--replace" in said
        assert "--resume" not in said
        assert "model get" not in said
    assert "its volume was already removed" in submit("--replace")
    assert hub.study["uid"] == "2"


def test_resume_of_a_job_that_was_replaced_before_it_started_names_its_successor(hub: Hub) -> None:
    hub.read_files.side_effect = CliError("no pod")
    submit("--out=first")
    hub.one(JOB, "study")["status"] = status_of("WaitingForApproval")
    submit("--replace")
    said = umbel("submit", "--resume=first", fails=True)
    assert "was replaced by a later job of that name" in said
    assert "`umbel status study -n lab`; its run directory is runs/study-" in said
    hub.gone(JOB, "study")
    assert "submit it again" in umbel("submit", "--resume=first", fails=True)


def test_the_status_of_a_failed_job_suggests_submit(hub: Hub) -> None:
    submit()
    assert "run `umbel submit` again" in umbel("status", "study", "--context=hub")


def test_replace_does_not_ask_about_an_own_job(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    submit()
    type_in_terminal(monkeypatch, "n\n")
    assert "Delete it?" not in submit("--replace")
    assert hub.study["uid"] == "2"


def test_a_confirmation_does_not_cover_a_job_that_was_submitted_later(
    hub: Hub, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit()
    hub.user = "grace"
    type_in_terminal(monkeypatch, "y\n")
    resubmit = AsyncMock(side_effect=lambda *_: hub.study.update(uid="later"))
    monkeypatch.setattr(creating, "create_as_dry_run", resubmit)
    assert "ada has submitted a job study in the meantime" in submit("--replace")
    assert hub.study["uid"] == "later"


def test_without_user_names_the_run_directory_shows_the_owner(hub: Hub) -> None:
    hub.user = ""
    submit()
    submit()
    Path("runs").rename("elsewhere")
    assert "names no submitter" in submit()
    assert hub.study["uid"] == "2"


def test_a_copied_manifest_takes_over_neither_the_owner_nor_the_fetched_mark(hub: Hub) -> None:
    manifest = yaml.safe_load(Path("job.yaml").read_text())
    manifest["metadata"]["annotations"] = {names.SUBMITTER: "grace", names.FETCHED: "7"}
    Path("job.yaml").write_text(yaml.safe_dump(manifest))
    hub.read_files.side_effect = CliError("no pod")
    assert "submitting as ada" in submit()
    assert "has not fetched" in submit()
    hub.user = "grace"
    assert "ada has submitted" in submit()


@pytest.mark.parametrize(
    ("status", "is_needed"),
    [
        ({}, True),
        (status_of("WaitingForApproval") | {"continues": {"name": "study", "uid": "1"}}, True),
        (status_of("Training") | {"continues": {"name": "study", "uid": "0"}}, False),
        (status_of("Complete") | {"continues": {"name": "study", "uid": "1"}}, False),
    ],
)
def test_a_job_stays_while_an_unfinished_job_continues_from_it(hub: Hub, status: Object, is_needed: bool) -> None:
    submit()
    meta = {"annotations": {names.SUBMITTER: "grace"}}
    hub.put(JOB, "longer", "lab", meta=meta, spec={"continueFrom": "study"}, status=status)
    assert ("the unfinished job longer of grace continues from" in submit()) == is_needed
    assert hub.study["uid"] == ("1" if is_needed else "2")


def test_a_running_job_stays_even_with_a_fetched_mark(hub: Hub) -> None:
    submit()
    hub.one(JOB, "study")["status"] = status_of("Training", rounds=3)
    assert "has not ended (Training)" in submit()
    assert hub.study["uid"] == "1"


def test_a_job_counts_as_fetched_only_after_the_download(hub: Hub) -> None:
    hub.read_files.side_effect = CliError("no pod")
    assert "its results were not fetched: no pod" in submit("--out=first")
    assert "has not fetched" in submit()
    hub.read_files.side_effect = None
    umbel("submit", "--resume=first", fails=True)
    assert hub.study["annotations"][names.FETCHED] == "1"


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize(
    ("submitter", "caller", "counts"),
    [
        ("ada", "ada", True),
        ("ada", "grace", False),
        ("ada", "", False),
        ("ada", "system:serviceaccount:lab:backup", False),
        ("", "grace", True),
        ("system:serviceaccount:flux-system:flux", "grace", True),
    ],
)
def test_whose_download_counts_as_fetched(
    hub: Hub, submitter: str, caller: str, counts: bool, is_deleted: bool
) -> None:
    hub.user = submitter
    hub.read_files.side_effect = CliError("no pod")
    submit("--out=first")
    hub.read_files.side_effect = None
    if is_deleted:
        hub.gone(JOB, "study")
        annotations = {names.FAILURE: '{"reason": "TooManyFailures"}', names.SUBMITTER: submitter}
        hub.one(VOLUME, "1")["metadata"]["annotations"] = annotations
    hub.user = caller
    umbel("submit", "--resume=first", fails=True)
    assert Path("first/report.html").exists()
    marked = (hub.one(VOLUME, "1") if is_deleted else hub.one(JOB, "study"))["metadata"]
    assert (names.FETCHED in marked["annotations"]) == counts


@pytest.mark.parametrize(("caller", "counts"), [("ada", True), ("grace", False)])
def test_the_submitters_wait_in_python_counts_as_fetched(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, caller: str, counts: bool
) -> None:
    monkeypatch.setattr(jobs, "download_results", AsyncMock(side_effect=[CliError("damaged"), None]))
    hub.next_status = status_of("Complete")
    job = jobs.HubJobs(None, "hub").create(yaml.safe_load(Path("job.yaml").read_text()), None)
    hub.user = caller
    with pytest.raises(CliError, match="damaged"):
        job.wait(quiet=True)
    assert names.FETCHED not in hub.study["annotations"]
    job.wait(quiet=True)
    assert (names.FETCHED in hub.study["annotations"]) == counts


def test_a_rejected_job_does_not_cost_the_earlier_one(hub: Hub) -> None:
    submit()
    hub.rejects_jobs = True
    assert "the job is invalid" in submit("--replace")
    assert hub.study["uid"] == "1"


def test_resume_does_not_take_a_later_job_of_the_same_name(hub: Hub) -> None:
    hub.read_files.side_effect = CliError("no pod")
    submit("--out=first")
    submit("--replace")
    hub.read_files.side_effect = None
    assert "study: was deleted" in umbel("submit", "--resume=first", fails=True)
    assert names.FETCHED not in hub.study["annotations"]


@pytest.mark.parametrize(
    ("status", "history", "is_kept"),
    [
        ({}, b"", False),
        (status_of("WaitingForApproval") | {"model": {"round": 0}}, b"", False),
        (status_of("WaitingForApproval") | {"model": {"round": 1}}, b"", True),
        (status_of("WaitingForApproval"), CliError("no pod"), False),
        (status_of("WaitingForSilos"), b"", False),
        (status_of("Failed"), b"", False),
        (status_of("WaitingForSilos"), b'{"round": 1}', True),  # the status is outdated
        (status_of("Starting"), b"", False),
        (status_of("Starting"), b'{"round": 40}', True),
        (status_of("Suspended"), CliError("no pod"), True),
        (status_of("WaitingForApproval", rounds=2), b"", True),
        (status_of("Training"), b"", True),
        (status_of("Complete"), b"", True),  # an evaluation has no rounds
    ],
)
def test_only_a_job_that_never_started_loses_its_volume(hub: Hub, status: Object, history: Any, is_kept: bool) -> None:
    submit()
    submit()
    hub.one(JOB, "study")["status"] = status
    hub.read_files.side_effect = itertools.chain([history], itertools.repeat(b""))
    assert ("removed its volume 2" in submit("--replace")) != is_kept
    assert hub.names(VOLUME) == (["1", "2", "3"] if is_kept else ["1", "3"])


def test_a_restored_job_keeps_a_volume_that_is_newer_than_its_status(hub: Hub) -> None:
    submit()
    hub.study["uid"] = "restored"
    hub.one(JOB, "study")["status"] = status_of("WaitingForApproval") | {names.ORIGINAL_UID: "1"}
    hub.read_files.side_effect = itertools.chain([b'{"round": 40}'], itertools.repeat(b""))
    submit("--replace")
    assert hub.names(VOLUME) == ["1", "2"]


def test_the_best_model_of_a_failed_job_is_fetched_too(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    fetch = AsyncMock(return_value={"round": 1})
    monkeypatch.setattr(volumes, "copy_model", fetch)
    submit("--out=first")
    hub.one(VOLUME, "1")["metadata"]["annotations"] = {names.FAILURE: '{"round": 3, "bestRound": 1}'}
    Path("first/run.json").write_text(Path("first/run.json").read_text().replace('"Failed"', '""'))
    umbel("submit", "--resume=first", fails=True)
    assert fetch.call_args.kwargs == {"best": True}


def test_the_volume_of_a_server_that_fell_silent_is_read_before_it_counts_as_fetched(hub: Hub) -> None:
    failed = Condition("Failed", "True", "DeadlineExceeded")
    hub.next_status = status_of("Failed") | {"conditions": merge((), [failed], 1, 1e9), "model": {"round": 0}}
    hub.read_files.side_effect = CliError("no pod")
    assert "its results were not fetched: no pod" in submit()
    assert names.FETCHED not in hub.study["annotations"]
