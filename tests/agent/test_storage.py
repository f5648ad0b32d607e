"""Both kinds of a silo's storage pass the same tests: a real folder, and a namespace of a real API server.

That server has no node. So a local process stands in for the pod that reads a claim, and a folder for the claim.
"""

import asyncio
import io
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from e2e.server_pods import read_volume_folder
from unit.operator.agent.silo import client, site_file

from umbel.common import kept_log
from umbel.common.contracts import kept_files
from umbel.common.contracts.trial_messages import MODEL
from umbel.errors import CliError
from umbel_operator import kube
from umbel_operator.agent.audit import chain
from umbel_operator.agent.backends.kubernetes.manifests import state_volume
from umbel_operator.agent.decisions.joining import HubMembership
from umbel_operator.agent.storage import audit_record, directory
from umbel_operator.agent.storage.approvals import SERIES, Documents
from umbel_operator.agent.storage.client_files import ClientChoice, NoClientState
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.storage.opening import open_storage
from umbel_operator.agent.storage.privacy import signing_key, update_grants
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.agent.storage.trial_models import RECORD
from umbel_operator.agent.storage.trial_results import TrainedAlone
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.api import names
from umbel_operator.cli.agent.file_receiver import FileReceiver
from umbel_operator.kube import volume_reader

Storage = FolderStorage | NamespaceStorage


@pytest.fixture(params=["process", pytest.param("kubernetes", marks=pytest.mark.api)])
async def storage(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Storage]:
    namespace = f"storage-{names.short_hash(str(tmp_path))}"

    def connect() -> kube.Kube:
        api = request.getfixturevalue("api")
        api.kubectl("create", "namespace", namespace)
        request.addfinalizer(lambda: api.kubectl("delete", "namespace", namespace, "--wait=false"))
        return kube.Kube.from_kubeconfig(api.kubeconfig)

    monkeypatch.setattr(volume_reader, "output", partial(read_claim, tmp_path))
    async with open_storage(
        request.param, site_file(), state_dir=tmp_path, connect=connect, namespace=namespace, hub_secret="access"
    ) as opened:
        yield opened


def read_claim(folder: Path, api: kube.Kube, claim: volume_reader.VolumeClaim, command: list[str]) -> object:
    words = [f"{word}/" if word == volume_reader.ROOT else word for word in command]
    return read_volume_folder(folder, api, claim, words)


async def add_client(storage: Storage, job: FederatedClient, folder: Path, log: bytes, retained: bool = False) -> Path:
    """Leaves what a client would, and returns its state."""
    if isinstance(storage, FolderStorage):
        own = storage.directory.folder(Owner.of(job))
        own.parent.mkdir(exist_ok=True)
        directory.make(own, replace(Owner.of(job), retained=retained), b"key")
        (own / "client.log").write_bytes(log)
        return own / "state"
    claim = state_volume(job, storage.site, storage.namespace)
    claim["metadata"]["labels"] |= {"umbel.dev/retained": "true"} if retained else {}
    claim["spec"]["volumeName"] = "the-folder"
    await storage.api.create(claim)
    state = folder / claim["metadata"]["name"]
    (state / kept_log.CLIENT).parent.mkdir(parents=True)
    (state / kept_log.CLIENT).write_bytes(log)
    return state


async def add_trial_model(storage: Storage, trial: str, folder: Path, model: bytes) -> None:
    (folder / trial).mkdir()
    (folder / trial / MODEL).write_bytes(model)
    (folder / trial / RECORD).write_text("{}")
    if isinstance(storage, FolderStorage):
        assert storage.trial_models("study").keep(trial, folder / trial)
    else:
        claims = storage.trial_models("study")
        assert await claims.create(trial, state_volume(client(), storage.site, storage.namespace), print)
        await claims.settle(trial, "the-image", has_model=True)


async def test_an_answer_is_refused_if_another_came_first(storage: SiloStorage) -> None:
    await storage.approvals.write_requests("asked")
    (approvals,) = await storage.find_all_approvals()
    assert await approvals.write_answers("first", "")
    assert not await approvals.write_answers("second", "")
    assert await approvals.write_answers("a series", "", SERIES)
    assert await storage.approvals.read() == Documents("asked", "first", "a series")
    await storage.approvals.delete()
    assert await approvals.read() == Documents()


async def test_writers_at_once_make_one_intact_audit_record(
    storage: SiloStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit_record, "PART_CHARACTERS", 500)
    clients = [f"client-{number}" for number in range(6)]
    await asyncio.gather(*(audit_record.append(storage.record, [{"audit": "refused", "name": it}]) for it in clients))
    parts = await storage.record.parts()
    found = chain.read(parts)
    assert (found.faults, sorted(entry["name"] for entry in found.entries)) == ([], clients)
    assert len(parts) > 1


async def test_writers_at_once_agree_on_one_key_and_lose_no_grant(storage: SiloStorage) -> None:
    jobs = [f"job-{number}" for number in range(6)]

    async def start(job: str) -> bytes:
        await update_grants(storage.privacy, lambda grants: grants.with_state(job, "state"))
        return (await signing_key(storage.privacy)).private_bytes_raw()

    assert len(set(await asyncio.gather(*map(start, jobs)))) == 1
    assert sorted((await update_grants(storage.privacy, lambda grants: grants)).states) == jobs


async def test_a_candidate_does_not_replace_the_membership(storage: SiloStorage) -> None:
    member, candidate = (HubMembership("hospital-a", f"https://{hub}", "", "", "", "") for hub in ("one", "other"))
    assert await storage.membership.load() is None
    await storage.membership.save(member)
    await storage.membership.candidate().save(candidate)
    assert await storage.membership.candidate().load() == candidate
    await storage.membership.candidate().clear()
    assert (await storage.membership.load(), await storage.membership.candidate().load()) == (member, None)


async def test_each_jobs_name_has_its_latest_trial(storage: SiloStorage) -> None:
    for loss in (2.0, 1.0):
        result = TrainedAlone(time="", namespace="", dataset="", image="", client="", metrics={1: {"loss": loss}})
        await storage.trial_result("study").write(result)
    assert await storage.trial_result("study").read() == result
    assert await storage.trial_result("another").read() is None


async def test_the_latest_trials_model_is_copied_until_it_is_removed(storage: Storage, tmp_path: Path) -> None:
    await add_trial_model(storage, "trial-1", tmp_path, b"earlier")
    await add_trial_model(storage, "trial-2", tmp_path, b"later")
    copied = io.BytesIO()
    assert await storage.trial_models("another").copy(MODEL, copied) is None
    models = storage.trial_models("study")
    assert (await models.copy(MODEL, copied), copied.getvalue()) == (5, b"later")
    assert (await models.remove(), await models.remove()) == (True, False)
    assert await models.copy(MODEL, copied) is None


async def test_a_clients_log_state_and_saved_files_are_read(storage: Storage, tmp_path: Path) -> None:
    state = await add_client(storage, client(), tmp_path, b"the log")
    (state / "weights").write_bytes(b"123")
    (state / kept_files.FOLDER).mkdir(parents=True)
    (state / kept_files.FOLDER / "plot.png").write_bytes(b"plot")
    files = storage.client_files(ClientChoice("digits", image="trusted"))
    log, weights, saved = io.BytesIO(), io.BytesIO(), FileReceiver(tmp_path / "out")
    assert (await files.copy_log(log), log.getvalue()) == (7, b"the log")
    assert (await files.copy_state(["missing", "weights"], weights), weights.getvalue()) == (3, b"123")
    await files.send_saved_files(saved.write, content=True)
    assert {file.name: file.read_bytes() for file in (tmp_path / "out").iterdir()} == {"plot.png": b"plot"}


async def test_the_uid_chooses_among_jobs_of_one_name(storage: Storage, tmp_path: Path) -> None:
    for uid in ("aaaa1111", "bbbb2222"):
        job = client(job={"name": "digits", "namespace": "default", "uid": uid})
        await add_client(storage, job, tmp_path, uid.encode())
    log = io.BytesIO()
    with pytest.raises(NoClientState):
        await storage.client_files(ClientChoice("another")).copy_log(log)
    with pytest.raises(CliError, match="several jobs had that name: aaaa1111, bbbb2222"):
        await storage.client_files(ClientChoice("digits")).copy_log(log)
    await storage.client_files(ClientChoice("digits", "b", "trusted")).copy_log(log)
    assert log.getvalue() == b"bbbb2222"


async def test_a_job_that_exists_comes_before_deleted_ones_of_its_name(storage: Storage, tmp_path: Path) -> None:
    for uid in ("aaaa1111", "bbbb2222", "cccc3333"):
        job = client(job={"name": "digits", "namespace": "default", "uid": uid})
        await add_client(storage, job, tmp_path, uid.encode(), retained=uid != "bbbb2222")
    log = io.BytesIO()
    for uid in ("", "c"):
        await storage.client_files(ClientChoice("digits", uid, "trusted")).copy_log(log)
    assert log.getvalue() == b"bbbb2222cccc3333"
