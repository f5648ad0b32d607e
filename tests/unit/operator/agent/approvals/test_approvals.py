"""A client runs only if the silo's administrator has approved exactly this request."""

import asyncio
import json
import os
import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import yaml
from click.testing import CliRunner, Result
from unit.operator.agent.silo import IMAGE, NAME, World, client, federated_client, site_file

from umbel_operator.agent.approvals import queue
from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.decisions.policy import Decision, decide
from umbel_operator.agent.storage.approvals import Documents, FolderStore
from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.answers import ApprovalAnswer, answered, answers_text, approval_state, read_answers
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.request import read_requests, request_of, requests_text
from umbel_operator.cli.agent.agent import agent
from umbel_operator.kube import ApiError

ASKED = site_file(policy={"images": ["registry.example.org/acme/*"], "maxSeconds": 86_400})
OTHER_IMAGE = IMAGE[:-1] + "1"


def approved(client_: federatedclient.FederatedClient, verdict: Any = "Approved") -> dict[str, ApprovalAnswer]:
    request = request_of(client_)
    return answered({}, {request.name: request}, request.name, verdict, "ada", "2027-01-15T08:00:00Z", "")


def test_an_approved_client_runs_and_a_denied_one_does_not() -> None:
    asked = client()
    assert decide(asked, ASKED, {}).reason == "ApprovalPending"
    assert decide(asked, ASKED, approved(asked)).allowed
    assert decide(asked, ASKED, approved(asked, "Denied")).reason == "Denied"


@pytest.mark.parametrize(
    "changed",
    [
        {"app": {"image": OTHER_IMAGE, "client": "ct.client:app"}},
        {"app": {"image": IMAGE, "client": "ct.other:app"}},
        {"dataset": "chest-ct"},
        {"resources": {"limits": {"cpu": "2"}}},
        {"privacy": {"minCohort": 2, "minExamples": 11}},
        {"activeDeadlineSeconds": 80_000},
        {"job": {"name": "digits", "namespace": "default", "uid": "another"}},
    ],
)
def test_a_request_that_changes_after_its_approval_waits_again(changed: dict[str, Any]) -> None:
    answers = approved(client())
    assert decide(client(**changed), ASKED, answers).reason == "ApprovalOutdated"
    assert decide(client(), ASKED, answers).allowed, "changed back, it is what was approved"


def test_a_denied_request_stays_denied_when_it_changes() -> None:
    answers = approved(client(), "Denied")
    assert decide(client(dataset="chest-ct"), ASKED, answers).reason == "Denied"


def test_renewals_and_the_servers_address_need_no_approval() -> None:
    answers = approved(client())
    for spec in (
        {"certificate": "new"},
        {"server": {"url": "grpcs://a:1", "name": "b"}},
        {"desiredState": "Suspended"},
    ):
        assert decide(client(**spec), ASKED, answers).allowed


def test_a_tag_cannot_be_approved() -> None:
    tagged = client(app={"image": "registry.example.org/acme/ct:1", "client": "ct.client:app"})
    assert decide(tagged, ASKED, approved(tagged)).reason == "ImageNotPinned"


def test_an_approval_does_not_overrule_the_policy() -> None:
    beyond = client(app={"image": "elsewhere@sha256:" + "0" * 64, "client": "ct.client:app"})
    assert decide(beyond, ASKED, approved(beyond)).reason == "ImageNotAllowed"


def test_a_running_client_is_stopped_when_it_is_denied(tmp_path: Path) -> None:
    world = World(tmp_path, ASKED)
    world.settle()
    assert world.objects == {}
    assert world.said("Accepted") == ("False", "ApprovalPending")
    world.answers = approved(federatedclient.read(world.fc))
    world.settle()
    world.sign()
    world.settle()
    assert world.replicas == 1
    world.answers = approved(federatedclient.read(world.fc), "Denied")
    world.settle()
    assert "Deployment" not in world.kinds()
    assert world.said("Ready") == ("False", "Denied")


# ---- what is written down


def test_requests_and_answers_survive_a_round_trip() -> None:
    request = request_of(client(resources={"limits": {"cpu": "2"}}))
    assert read_requests(requests_text({NAME: request})) == {NAME: request}
    assert read_requests(requests_text({NAME: request}))[NAME].fingerprint == request.fingerprint
    answers = approved(client())
    assert read_answers(answers_text(answers)) == answers
    assert approval_state(request_of(client()), read_answers(answers_text(answers))) == "Approved"
    assert read_requests("") == read_answers("") == {}


@pytest.mark.parametrize("text", ["{", "[]", '{"a": 1}', '{"a": {"verdict": "Approved"}}', '{"a": []}'])
def test_unreadable_answers_are_refused(text: str) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 - of what kind does not matter
        read_answers(text)


def test_an_unknown_verdict_is_refused() -> None:
    text = answers_text(approved(client())).replace("Approved", "Maybe")
    with pytest.raises(ValueError, match="Approved or Denied"):
        read_answers(text)


def test_answers_to_withdrawn_requests_are_dropped() -> None:
    first, other = request_of(client()), replace(request_of(client()), name="other")
    answers = answered({}, {NAME: first}, NAME, "Approved", "ada", "t", "")
    later = answered(answers, {"other": other}, "other", "Denied", "ada", "t", "no")
    assert set(later) == {"other"}
    with pytest.raises(KeyError):
        answered(answers, {}, NAME, "Approved", "ada", "t", "")


def test_the_audit_log_records_each_decision_once() -> None:
    lines: list[str] = []
    audit = Audit(lines.append)
    request, answer = request_of(client()), approved(client())[NAME]
    refused, allowed = Decision("ApprovalPending"), Decision("PolicyAllows", "approved by ada")
    for decision in (refused, refused, allowed, allowed):
        audit.decided(request, decision, answer if decision.allowed else None)
    audit.gone(NAME)
    audit.gone(NAME)
    found = [json.loads(line) for line in lines]
    assert [(line["audit"], line.get("reason")) for line in found] == [
        ("refused", "ApprovalPending"),
        ("allowed", "PolicyAllows"),
        ("gone", None),
    ]
    assert found[1]["answer"]["by"] == "ada"
    assert found[1]["image"] == IMAGE
    assert found[1]["fingerprint"] == request.fingerprint


def test_only_the_administrator_can_read_the_audit_log_and_it_only_grows(tmp_path: Path) -> None:
    path = tmp_path / "logs" / "audit.jsonl"
    for _ in range(2):
        Audit.to(path).decided(request_of(federatedclient.read(federated_client())), Decision("Denied"), None)
    assert len(path.read_text().splitlines()) == 2
    assert path.stat().st_mode & 0o777 == 0o600


@pytest.fixture
def asked(tmp_path: Path) -> Callable[..., Result]:
    """Runs ``umbel agent`` for a silo without a cluster."""
    site = tmp_path / "site.yaml"
    text = {"silo": "hospital-a", "policy": {"images": ["*"]}, "process": {"python": "/p"}}
    site.write_text(yaml.safe_dump(text))
    options = ["--site", str(site), "--backend", "process", "--state-dir", str(tmp_path / "state")]
    return lambda *words: CliRunner().invoke(agent, [words[0], *options, *words[1:]])


async def test_a_request_that_changed_since_it_was_shown_is_not_approved(
    asked: Callable[..., Result], tmp_path: Path
) -> None:
    store = FolderStore(tmp_path / "state")
    request = request_of(client(resources={"limits": {"cpu": "2", "nvidia.com/gpu": "1"}}))
    await store.write_requests(requests_text({NAME: request}))
    shown = await asyncio.to_thread(asked, "pending")
    assert "cpu 2, nvidia.com/gpu 1" in shown.output

    more = replace(request, resources={"limits": {"cpu": "64", "nvidia.com/gpu": "8"}})
    await store.write_requests(requests_text({NAME: more}))
    refused = await asyncio.to_thread(asked, "approve", NAME)
    assert "has changed since `umbel agent pending` showed it" in str(refused.exception)
    assert (await store.read()).answers == ""

    await asyncio.to_thread(asked, "pending")
    approval = await asyncio.to_thread(asked, "approve", NAME)
    assert "cpu 64, nvidia.com/gpu 8" in approval.output

    await asyncio.to_thread(asked, "pending")  # does not show it, because it was answered
    await store.write_requests(requests_text({NAME: request}))
    refused = await asyncio.to_thread(asked, "approve", NAME)
    assert "has changed since" in str(refused.exception)
    await store.write_requests(requests_text({NAME: more}))
    assert approval_state(more, read_answers((await store.read()).answers)) == "Approved"


@pytest.mark.parametrize(
    ("used", "words"),
    [
        (["named"], "the same dataset, named."),
        (["chest-ct"], "OTHER DATA than named: chest-ct."),
        (["chest-ct", "named"], "OTHER DATA than named: chest-ct."),
        ([None], "may come from other data"),
        ([None, "named"], "may come from other data"),
    ],
)
def test_the_data_of_inherited_state_is_shown(
    asked: Callable[..., Result], tmp_path: Path, used: list[str | None], words: str
) -> None:
    """``used``: by the jobs that continue one another, the oldest first. None: the silo has no such request."""
    requests, earlier = {}, None
    for number, dataset in enumerate([*used, "named"]):
        if dataset is not None:
            request = request_of(client(uid=f"uid-{number}", dataset=dataset, continues=earlier))
            requests[f"job-{number}"] = replace(request, name=f"job-{number}")
        earlier = {"name": "before", "uid": f"uid-{number}"}
    asyncio.run(FolderStore(tmp_path / "state").write_requests(requests_text(requests)))
    assert words in asked("pending").output.splitlines()[-1]


def test_a_job_is_approved_by_its_name_only_if_that_is_the_one_that_was_shown(
    asked: Callable[..., Result], tmp_path: Path
) -> None:
    store, shown = FolderStore(tmp_path / "state"), request_of(client())
    other = replace(shown, name="digits-other", namespace="other")
    asyncio.run(store.write_requests(requests_text({NAME: shown})))
    asked("pending")
    asyncio.run(store.write_requests(requests_text({other.name: other})))
    assert "has changed since" in str(asked("approve", "digits").exception)
    asyncio.run(store.write_requests(requests_text({NAME: shown, other.name: other})))
    assert f"several jobs have this name; specify one of {NAME}, digits-other" in str(
        asked("approve", "digits").exception
    )
    assert asked("approve", "default/digits").output.startswith(f"approved {NAME}: ")
    assert asked("deny", "other/digits").output.startswith("denied digits-other: ")


def test_nobody_is_asked_about_a_job_that_has_ended() -> None:
    approvals = ApprovalQueue(None, Audit(lambda _: None))
    for desired in ("Running", "Finished"):
        approvals.decided(client(desiredState=desired), Decision("ApprovalPending", ""))
        assert (approvals.request(NAME) is not None) == (desired == "Running")


def test_damaged_answers_are_removed_and_given_again(asked: Callable[..., Result], tmp_path: Path) -> None:
    asyncio.run(FolderStore(tmp_path / "state").write_requests(requests_text({NAME: request_of(client())})))
    answers = tmp_path / "state/approvals/answers.json"
    answers.write_text("{")
    assert "remove approvals/answers.json in the state directory" in str(asked("approve", NAME).exception)
    answers.unlink()
    assert asked("approve", NAME).output.startswith(f"approved {NAME}")


def test_an_answer_that_loses_to_other_answers_is_repeated(asked: Callable[..., Result], tmp_path: Path) -> None:
    asyncio.run(FolderStore(tmp_path / "state").write_requests(requests_text({NAME: request_of(client())})))
    with patch.object(FolderStore, "write_answers", return_value=False):  # somebody else has written first
        assert "review the request and try again" in str(asked("approve", NAME).exception)
    assert NAME in asked("pending").output
    assert asked("approve", NAME).output.startswith(f"approved {NAME}")
    assert NAME not in asked("pending").output


def test_a_folder_that_no_agent_has_used_is_refused(tmp_path: Path, asked: Callable[..., Result]) -> None:
    refused = asked("pending", "--state-dir", str(tmp_path / "mistyped"))
    assert "no agent has run there" in str(refused.exception)
    assert not (tmp_path / "mistyped").exists()


async def test_an_agent_that_has_just_started_forgets_no_approval(tmp_path: Path) -> None:
    """The administrator answers another request before the agent has read the FederatedClient that was approved."""
    store, old = FolderStore(tmp_path), request_of(client())
    gone, new = replace(old, name="gone"), client(resources={"limits": {"cpu": "2"}})
    await store.write_requests(requests_text({NAME: old, "gone": gone}))
    await store.write_answers(answers_text(answered({}, {NAME: old}, NAME, "Approved", "ada", "t", "")), "")
    approvals = ApprovalQueue(store, Audit(lambda _: None))
    approvals.keep_only({NAME, "new"})
    running = [asyncio.create_task(work) for work in (approvals.read_answers(lambda: None), approvals.write_requests())]
    async with asyncio.timeout(5):
        await approvals.wait_for_answers()
        approvals.decided(replace(new, name="new"), Decision("ApprovalPending"))
        approvals.decided(client(), Decision("OverCeiling"))  # the policy refuses it for now
        while set(read_requests((await store.read()).requests)) != {NAME, "new"}:  # noqa: ASYNC110 - a file
            await asyncio.sleep(0.01)
    for task in running:
        task.cancel()


async def test_the_agent_is_ready_although_there_are_no_answers(tmp_path: Path) -> None:
    """Before that, no decision is made about any client."""
    approvals = ApprovalQueue(FolderStore(tmp_path), Audit(lambda _: None))
    listening = asyncio.create_task(approvals.read_answers(lambda: None))
    async with asyncio.timeout(5):
        await approvals.wait_for_answers()
    assert approvals.answers == {}
    listening.cancel()


class Forbidden(FolderStore):
    """Answers like an API server that does not let the agent list ConfigMaps."""

    allowed = False

    async def read(self) -> Documents:
        if not self.allowed:
            raise ApiError(403, "Forbidden", "configmaps is forbidden")
        return await super().read()


async def test_clients_do_not_wait_in_silence_for_answers_that_cannot_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(queue, "FIRST_PAUSE", 0.01)
    store, woken = Forbidden(tmp_path), asyncio.Event()
    approvals = ApprovalQueue(store, Audit(lambda _: None))
    listening = asyncio.create_task(approvals.read_answers(woken.set))
    async with asyncio.timeout(5):
        with pytest.raises(BackendError) as told:
            await approvals.wait_for_answers()
        assert told.value.reason == "ApprovalsUnreadable"
        assert told.value.patience > 0
        store.allowed = True
        await woken.wait()
        await approvals.wait_for_answers()
    listening.cancel()
    assert ["forbidden" in str(record.__dict__["fields"]) for record in caplog.records] == [True]


async def test_a_request_is_written_once_the_disk_has_room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class FullAtFirst(FolderStore):
        is_full = True

        async def write_requests(self, *texts: str) -> None:
            if self.is_full:
                self.is_full = False
                raise OSError("no space left on device")
            await super().write_requests(*texts)
            writing.cancel()

    monkeypatch.setattr(queue, "FIRST_PAUSE", 0.01)
    store = FullAtFirst(tmp_path)
    approvals = ApprovalQueue(store, Audit(lambda _: None))
    approvals.decided(client(), decide(client(), ASKED, {}))
    writing = asyncio.create_task(approvals.write_requests())
    with pytest.raises(asyncio.CancelledError):
        await writing
    assert list(read_requests((await store.read()).requests)) == [NAME]


@pytest.mark.system
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can write as another user")
async def test_answers_written_by_root_belong_to_the_agent_and_links_cannot_reach_roots_files() -> None:
    with tempfile.TemporaryDirectory() as folder:  # others may not look into those of pytest
        os.chmod(folder, 0o711)
        state, secret = Path(folder) / "state", Path(folder) / "secret"
        state.mkdir()
        os.chown(state, 12345, 12345)
        secret.write_text("of root")
        secret.chmod(0o600)
        assert await FolderStore(state).write_answers("{}", "")
        assert {path.stat().st_uid for path in (state / "approvals").iterdir()} == {12345}
        (state / "approvals/lock").unlink()
        (state / "approvals/lock").symlink_to(secret)
        with pytest.raises(PermissionError):
            await FolderStore(state).write_answers("more", "{}")
        assert (secret.stat().st_uid, os.geteuid()) == (0, 0)
