"""The audit record, in real folders. The agent's workers are real; its hub and its cluster are in memory."""

import asyncio
import errno
import hashlib
import json
import shutil
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from unittest.mock import Mock

import pytest
from unit.operator.agent import at_work as working
from unit.operator.agent.at_work import Hub, at_work, said, signed, until
from unit.operator.agent.impatient_agent import Impatient
from unit.operator.agent.private_jobs import Silo, noisy, policy
from unit.operator.agent.silo import IMAGE, NAME, UID, World, client, ended, federated_client, pod, site_file

from umbel.client.privacy.protection import Protection
from umbel.client.protocol.running_task import RunningTask
from umbel.client.reporting import sent_rounds
from umbel.common import files
from umbel.errors import CliError
from umbel.wire import umbel_pb2 as pb
from umbel_operator import kube
from umbel_operator.agent.approvals.details import details
from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.backends.kubernetes.backend import KubernetesBackend
from umbel_operator.agent.backends.process.backend import ProcessBackend
from umbel_operator.agent.decisions.ledger import Debit, Grants, Ledger
from umbel_operator.agent.decisions.lifecycle import rounds_sent
from umbel_operator.agent.decisions.policy import Decision
from umbel_operator.agent.loop import worker
from umbel_operator.agent.storage import audit_record
from umbel_operator.agent.storage.audit_parts import RecordFolder
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.values.answers import ApprovalAnswer
from umbel_operator.agent.values.request import request_of, requests_text


@pytest.fixture(autouse=True)
def fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "SETTLE_SECONDS", 0.0)
    monkeypatch.setattr(worker, "LONGEST_PAUSE", 0.01)
    monkeypatch.setattr(audit_record, "BackendError", Impatient)
    monkeypatch.setattr(audit_record, "PART_CHARACTERS", 400)


def stored(state: Path) -> list[chain.Entry]:
    return [json.loads(line) for part in sorted(state.glob("audit/*.jsonl")) for line in part.read_text().splitlines()]


async def test_the_life_of_a_job_is_recorded_once_across_a_restart(tmp_path: Path) -> None:
    world, hub = World(tmp_path / "ca", site_file(retainState=False)), Hub()
    world.now = time.time()
    hub.put(federated_client(submitter="ada@example.org"))
    async with at_work(hub, working.Silo(world), tmp_path, record=AuditRecord(RecordFolder(tmp_path))):
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
        signed(hub, world)
        await until(lambda: said(hub, "Ready") == "Pending")
    world.pods = [pod(last=ended(0, '{"outcome": "Complete", "final": 5, "sent": "1-3,5"}'))]
    async with at_work(hub, working.Silo(world), tmp_path, record=AuditRecord(RecordFolder(tmp_path))) as agent:
        await until(lambda: said(hub, "Finished") == "ModelKept")
        world.pods = []
        hub.remove(NAME)
        await until(lambda: not agent._workers)
    allowed, end, gone = found = stored(tmp_path)
    assert (allowed["image"], allowed["dataset"]) == (IMAGE, "named")
    assert allowed["submitter_claimed_by_hub"] == "ada@example.org"
    assert (end["rounds_sent"], end["final_round"], gone["audit"]) == ("1-3,5", 5, "gone")
    previous = ""
    for entry in found:  # the check that the manual describes
        assert entry["previous"] == previous
        previous = entry.pop("hash")
        assert hashlib.sha256(json.dumps(entry, sort_keys=True, separators=(",", ":")).encode()).hexdigest() == previous


async def test_the_rounds_of_a_job_that_is_deleted_early_are_recorded(tmp_path: Path) -> None:
    world, hub = World(tmp_path / "ca", site_file(retainState=False)), Hub()
    for round_ in (1, 2):  # with a restart between them
        protection = Protection(state=tmp_path, notes_rounds=True, pod_messages=[tmp_path / "termination-log"])
        protection.join(UID)
        await protection.seal(RunningTask(pb.Task(phase=pb.TRAIN, round=round_), 0.0), pb.UpdateHeader(), Mock())
    world.objects["Secret", NAME] = {"metadata": {"name": NAME}}
    world.pods = [pod(state={"terminated": ended(137, (tmp_path / "termination-log").read_text())})]
    async with at_work(hub, working.Silo(world), tmp_path, record=AuditRecord(RecordFolder(tmp_path))):
        await until(lambda: stored(tmp_path))
    assert [(it["audit"], it["uid"], it["rounds_sent"]) for it in stored(tmp_path)] == [("stopped", UID, "1-2")]


class _Cluster:
    """A mock of an API server whose only pod is deleted before anybody lists it."""

    async def watch(self, kind: kube.Kind, *_: object, **__: object) -> AsyncIterator[tuple[str, kube.Object]]:
        if kind == kube.POD:
            yield "DELETED", pod(state={"terminated": ended(143, '{"sentSoFar": "1-4"}')})

    async def list(self, *_: object, **__: object) -> list[kube.Object]:
        return []


async def test_the_rounds_of_a_deleted_pod_are_known_from_the_watch() -> None:
    backend = KubernetesBackend(_Cluster(), "umbel", "hospital-a")  # type: ignore[arg-type]
    await backend.watch(lambda _: None)
    found = [(await backend.observe(NAME, None, site_file())).rounds_until_stopped for _ in range(2)]
    assert found == [{UID: "1-4"}, {}], "nothing is kept of a client that is gone"


async def test_an_evicted_pod_does_not_hide_the_rounds_of_its_successor() -> None:
    evicted = pod("client-0", state={"terminated": ended(137, '{"sentSoFar": "1-2"}')})

    class Cluster(_Cluster):
        async def list(self, kind: kube.Kind, *_: object, **__: object) -> list[kube.Object]:
            return [evicted] if kind == kube.POD else []

    backend = KubernetesBackend(Cluster(), "umbel", "hospital-a")  # type: ignore[arg-type]
    await backend.watch(lambda _: None)
    assert (await backend.observe(NAME, None, site_file())).rounds_until_stopped == {UID: "1-4"}


def test_the_rounds_of_a_process_that_has_vanished_are_read_from_its_state(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    silo.open()
    silo.run("job", noisy(1))
    sent = sent_rounds.SentRounds(silo.started["job"].folder / "state", UID)
    for round_ in (1, 3):
        sent.add(round_)
    managed = asyncio.run(ProcessBackend(StateDirectory(silo.state)).observe("job", None, silo.site))
    asyncio.run(audit_record.append(RecordFolder(silo.state), entries.stopped("job", managed.rounds_until_stopped)))
    assert "updates sent so far in rounds: 1,3" in silo.command("audit")


async def test_an_entry_has_what_the_site_demands_and_allows_beside_the_terms(tmp_path: Path) -> None:
    world, hub = World(tmp_path / "ca", site_file(policy=policy(declaredLoss=True))), Hub()
    hub.put(federated_client(terms=noisy(1).text))
    record = AuditRecord(RecordFolder(tmp_path))
    async with at_work(hub, working.Silo(world), tmp_path, record=record):
        await until(lambda: stored(tmp_path))
    assert [it["declared_loss"] for it in stored(tmp_path)] == [True]


async def test_a_full_record_starts_no_client_and_loses_no_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    world, hub = World(tmp_path / "ca"), Hub()
    hub.put(federated_client(dataset="none"))
    async with at_work(hub, working.Silo(world), tmp_path, record=AuditRecord(RecordFolder(tmp_path))):
        with monkeypatch.context() as patch:
            patch.setattr(files, "replace", full)
            await until(lambda: said(hub, "Accepted") == "UnknownDataset")
            hub.put(federated_client())
            await until(lambda: said(hub, "Ready") == "AuditRecordUnusable")
            assert not world.objects
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
    assert [entry["reason"] for entry in stored(tmp_path)] == ["UnknownDataset", "PolicyAllows"]


async def test_a_damaged_record_lets_a_client_go_on_and_be_stopped(tmp_path: Path) -> None:
    world, hub = World(tmp_path / "ca"), Hub()
    world.now = time.time()
    hub.put(federated_client())
    async with at_work(hub, working.Silo(world), tmp_path, record=AuditRecord(RecordFolder(tmp_path))):
        await until(lambda: said(hub, "Ready") == "WaitingForCertificate")
        signed(hub, world)
        await until(lambda: said(hub, "Ready") == "Pending")
    (tmp_path / "audit/000001.jsonl").write_text("damaged\n")
    silo = working.Silo(world)
    async with at_work(hub, silo, tmp_path, record=AuditRecord(RecordFolder(tmp_path))) as agent:
        await until(lambda: silo.observed and agent._workers[NAME][0].reconciling_since is None)
        assert (said(hub, "Ready"), ("Deployment", NAME) in world.objects) == ("Pending", True)
        hub.put(federated_client(dataset="none"))
        await until(lambda: ("Deployment", NAME) not in world.objects)
    assert (tmp_path / "audit/000001.jsonl").read_text() == "damaged\n"


@pytest.fixture
def silo(tmp_path: Path) -> Silo:
    """Has a record of several parts, with an opened ledger and three debits."""
    made = Silo(tmp_path)
    made.open(1)
    assert {made.run(name, noisy(2)) for name in ("first", "second")} == {"PolicyAllows"}
    return made


def test_the_list_says_who_approved_what_and_what_was_spent(silo: Silo) -> None:
    request = request_of(client(terms=noisy(2).text))
    answer = ApprovalAnswer(request.fingerprint, "Approved", "ada\x1b[2J", "2027-01-15T08:00:00Z")
    asyncio.run(
        audit_record.append(RecordFolder(silo.state), [entries.decided(request, Decision("PolicyAllows"), answer)])
    )
    listed = silo.command("audit")
    assert "approved by ada?[2J at 2027-01-15T08:00:00Z; submitter unknown; dataset named; epsilon 2 at" in listed
    assert f"ledger named/Example: epsilon {silo.spent()} of 8" in listed
    assert listed.endswith(f"5 entries, intact; the last hash is {stored(silo.state)[-1]['hash']}\n")
    assert [line.split()[3] for line in silo.command("audit", "--job=first").splitlines()[1:-1]] == ["default/first"]
    exported = [json.loads(line) for line in silo.command("audit", "--export").splitlines() if line.startswith("{")]
    assert exported == stored(silo.state)


DAMAGE: dict[str, Callable[[Path], object]] = {
    "changed": lambda part: part.write_text(part.read_text().replace("named", "other")),
    "missing": Path.unlink,
    "cut": lambda part: part.write_text(part.read_text()[:-20]),
    "emptied": lambda part: part.write_text(""),
    "not text": lambda part: part.write_bytes(b"\xff[1]\n[]\n"),
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_damage_stops_approvals_until_the_record_is_resumed_and_nothing_is_removed(silo: Silo, damage: str) -> None:
    silo.file.write_text(silo.file.read_text().replace('"Auto"', '"Manual"'))
    (silo.state / "approvals").mkdir()
    (silo.state / "approvals/requests.json").write_text(requests_text({NAME: request_of(client())}))
    DAMAGE[damage](silo.state / "audit/000001.jsonl")
    before = {part: part.read_bytes() for part in silo.state.glob("audit/*.jsonl")}
    for command in (["audit"], ["approve", NAME]):
        with pytest.raises(CliError, match=r"the audit record in .* is corrupt: .*; restore it .* --resume"):
            silo.command(*command)
    assert silo.command("deny", NAME).startswith("denied")
    assert "intact since it was resumed" in silo.command("audit", "--resume")
    assert silo.command("approve", NAME).startswith("approved")
    assert silo.run("third", noisy(1)) == "PolicyAllows"
    assert "default/third" in silo.command("audit")
    assert {part: part.read_bytes() for part in before} == before
    with pytest.raises(CliError, match="may be missing debits"):
        silo.command("ledger", "--rebuild")


def test_a_noted_hash_shows_that_the_end_is_missing(silo: Silo) -> None:
    head = silo.command("audit").split()[-1]
    assert "intact" in silo.command("audit", "--expect", head)
    max(silo.state.glob("audit/*.jsonl")).unlink()
    with pytest.raises(CliError, match="truncated or rewritten"):
        silo.command("audit", "--expect", head)


def test_a_lost_ledger_is_rebuilt_and_not_opened_with_less(silo: Silo) -> None:
    before = silo.command("ledger")
    shutil.rmtree(silo.state / "privacy")
    with pytest.raises(CliError, match=r"the audit record has its ledger, with ε .* spent; use --rebuild"):
        silo.open()
    assert silo.command("ledger", "--rebuild") == before
    assert silo.run("first", noisy(2)) == "PolicyAllows"
    assert silo.command("ledger") == before, "a job that goes on is not debited again"


def test_a_ledger_from_an_older_backup_lets_no_job_continue_a_debited_one(silo: Silo) -> None:
    backup = (silo.state / "privacy/ledgers.json").read_text()
    assert silo.run("debited", noisy(1)) == "PolicyAllows"
    (silo.state / "privacy/ledgers.json").write_text(backup)
    # A job on a dataset without a budget comes first, since one with a budget would have the ledger mended.
    silo.site = silo.site.model_copy(update={"datasets": {**silo.site.datasets, "free": site_file().datasets["named"]}})
    earlier = {"name": "debited", "uid": UID}
    assert silo.run("plain", None, dataset="free", continues=earlier) == "ContinuingNotAllowed"
    assert silo.run("later", noisy(1), continues=earlier) == "ContinuingNotAllowed"


def test_a_ledger_from_an_older_backup_gets_its_debits_back(silo: Silo) -> None:
    backup = (silo.state / "privacy/ledgers.json").read_text()
    assert silo.run("large", noisy(6)) == "PolicyAllows"
    spent = silo.spent()
    (silo.state / "privacy/ledgers.json").write_text(backup)
    assert (silo.spent(), silo.run("again", noisy(6))) == (spent, "BudgetSpent")


@pytest.mark.parametrize("damaged", [False, True])
async def test_running_agents_store_again_what_a_restored_record_lacks(tmp_path: Path, damaged: bool) -> None:
    record, other = (AuditRecord(RecordFolder(tmp_path)) for _ in range(2))

    async def debit(by: AuditRecord, *jobs: str) -> bool:
        ledger = Ledger(order=2, debits={job: Debit(job=job, cost=1, time=0) for job in jobs})
        by.note(*entries.of_ledgers(Grants(ledgers={"ward": ledger})))
        return await by.saved()

    await debit(record, "a")
    shutil.copytree(tmp_path / "audit", tmp_path / "backup")
    record.note({"audit": "allowed", "name": "b"}, {"audit": "gone", "name": "b"})
    await debit(record, "a", "b")
    await other.save()
    before = stored(tmp_path)
    if damaged:
        (tmp_path / "audit/000002.jsonl").write_text("damaged")
        assert not await debit(record, "a", "b", "c")
    shutil.rmtree(tmp_path / "audit")
    (tmp_path / "backup").rename(tmp_path / "audit")
    for agent in (record, other):
        assert await debit(agent, "a", "b", "c")
    assert list(entries.recorded_ledgers(stored(tmp_path))["ward"].debits) == ["a", "b", "c"]
    assert stored(tmp_path)[:-1] == before


@pytest.mark.parametrize(
    ("rounds", "summary"),
    [([], None), ([None], ""), ([None, 3, 1, 2, 2, 7], "1-3,7"), (range(1, 2000, 2), "1000 of 1-1999")],
)
def test_the_agent_understands_the_rounds_that_a_client_has_noted(
    tmp_path: Path, rounds: list[int | None], summary: str | None
) -> None:
    sent_rounds.note(tmp_path, "another job", 9)
    for round_ in rounds:
        sent_rounds.note(tmp_path, "uid", round_)
    assert rounds_sent(json.dumps({"sent": sent_rounds.summary(tmp_path, "uid")})) == summary
    assert rounds_sent('{"sent": "text of the user\'s code"}') is None


def test_a_submitter_is_shown_and_binds_no_approval() -> None:
    unnamed, named = request_of(client()), request_of(client(submitter="ada"))
    assert list(details(named)) == ['According to the hub, "ada" submitted this job.']
    assert named.fingerprint == unnamed.fingerprint
