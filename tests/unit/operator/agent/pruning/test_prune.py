"""What `umbel agent prune` removes. The hub and the engine are mocked; tests/api/test_prune.py has real ones."""

import os
import shutil
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import click
import pytest
from unit.operator.agent.asking import AskingSilo
from unit.operator.agent.at_work import until
from unit.operator.agent.private_jobs import MASKED
from unit.operator.agent.silo import client, site_file
from unit.operator.api_fake import Api

from umbel.client.privacy.masked_tasks import BLUR_FILE
from umbel.errors import CliError
from umbel.privacy import participation_count, sent_evaluation, stored_budget
from umbel.privacy.terms import JobTerms
from umbel_operator import kube
from umbel_operator.agent.audit import entries
from umbel_operator.agent.backends.container import engine
from umbel_operator.agent.join.credentials import HubCredentials
from umbel_operator.agent.pruning.hub_usage import HubUsage
from umbel_operator.agent.pruning.in_cluster import find_volumes
from umbel_operator.agent.pruning.leftovers import deletion_times
from umbel_operator.agent.pruning.newest_models import ModelCandidate, find_newest_models
from umbel_operator.agent.pruning.on_machine import find_image_files, find_images
from umbel_operator.agent.storage import directory
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.storage.image_files import ImageFile
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.storage.pulled_images import PulledImage
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.api import names
from umbel_operator.cli import prune_options
from umbel_operator.kube.kubeconfig import Access

PRUNE_ALL = ("prune", "--yes", "--include-newest")


@pytest.fixture
def silo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AskingSilo:
    made = AskingSilo(tmp_path)
    made.state.mkdir()
    (made.state / "hub-file").write_text(str(tmp_path / "hub.kubeconfig"))
    access = Access("https://hub.example.org", token=None, namespace="umbel-silo-hospital-a")
    monkeypatch.setattr(HubCredentials, "read", lambda _: access)
    monkeypatch.setattr(HubCredentials, "client", lambda _: AsyncMock(list=made.hub.list))
    return made


def leave_state(silo: AskingSilo, job: str, *, retained: bool = True, uid: str = "") -> Path:
    """Writes the folder of a job, and returns the path of its model."""
    owner = Owner(f"{job}-x", job, "default", uid or f"uid-{job}", retained)
    folder = silo.state / "clients" / owner.folder
    (folder / "state/checkpoints").mkdir(parents=True)
    (folder / "owner.json").write_text(owner.text())
    (folder / "state/model.safetensors").write_bytes(bytes(3000))
    return folder / "state/model.safetensors"


async def test_it_removes_only_state_that_no_job_needs(silo: AskingSilo) -> None:
    models = {job: leave_state(silo, job, retained=job != "ending") for job in ("old", "live", "base", "ending")}
    silo.submit("live", continues={"name": "base", "uid": "uid-base"})
    output = await silo.command(*PRUNE_ALL)
    assert [job for job, model in models.items() if not model.exists()] == ["old"]
    assert not models["old"].parents[1].exists()
    assert "keep: job live continues from it" in output
    assert "3 kB" in output
    assert "state of job uid-old, by " in await silo.command("audit", "--job=old")


async def test_the_newest_model_of_a_job_name_stays(silo: AskingSilo) -> None:
    models = [leave_state(silo, "a", uid=uid) for uid in ("older", "newest", "never-trained")]
    for day, model in enumerate(models):
        os.utime(model.parents[1] / "owner.json", (day * 86_400, day * 86_400))
    models[-1].unlink()
    silo.submit("a", uid="waiting")
    assert "keep: newest model (--include-newest)" in await silo.command("prune", "--yes")
    assert [model.parent.exists() for model in models] == [False, True, False]
    await silo.command(*PRUNE_ALL)
    assert not models[1].exists()


@pytest.mark.parametrize(
    ("jobs", "kept"),
    [
        ("trained trained", {1}),
        ("trained unrecorded unrecorded", {0, 1, 2}),
        ("unrecorded unrecorded", {0, 1}),
        ("unrecorded trained unrecorded", {1, 2}),
        ("unrecorded trained", {1}),
        ("trained evaluated", {0, 1}),
        ("trained tested tested", {0, 2}),
        ("unrecorded evaluated", {0, 1}),
        ("trained analysis", {0}),
        ("trained existing-trained", {1}),
        ("unrecorded existing-unrecorded", {0}),
    ],
)
def test_only_a_certain_and_trained_model_replaces_a_trained_one(jobs: str, kept: set[int]) -> None:
    """``jobs`` have one name, and the oldest comes first."""
    ends = {"trained": (3, "1-3"), "evaluated": (0, ""), "tested": (3, "")}
    recorded = []
    candidates = [ModelCandidate(Owner("a-x", "a", "other-namespace", "other", retained=True), deleted_at=-1)]
    for number, job in enumerate(jobs.split()):
        owner = Owner("a-x", "a", "default", str(number), retained=True)
        candidates.append(ModelCandidate(owner, deleted_at=None if job.startswith("existing-") else number))
        if end := ends.get(job.removeprefix("existing-")):
            recorded.append(entries.ended({"uid": owner.job_uid}, *end))
        elif job == "analysis":
            recorded.append({"audit": "allowed", "uid": owner.job_uid, "client": "umbel.analytics:app"})
    assert find_newest_models(candidates, recorded) == {"other", *map(str, kept)}


async def test_the_volume_with_the_newest_model_is_marked() -> None:
    api: Any = Api()
    for day, uid in enumerate(("older", "newest", "waiting"), start=1):
        created = {"creationTimestamp": f"2027-01-0{day}T00:00:00Z"}
        api.put(kube.PVC.kind, uid, "clients", labels=client(uid=uid).labels | {names.RETAINED: "true"}, meta=created)
    hub = HubUsage(label="", jobs={"waiting"}, continued={}, images={})
    recorded = [entries.ended({"uid": uid}, 3, "1-3") for uid in ("older", "newest")]
    found = await find_volumes(NamespaceStorage(api, "clients", site_file()), [hub], recorded)
    assert {item.entry["uid"]: item.has_newest_model for item in found} == {"older": False, "newest": True}


async def test_privacy_records_and_linked_data_stay(silo: AskingSilo, tmp_path: Path) -> None:
    state = leave_state(silo, "old").parent
    records = {stored_budget.FILE, participation_count.FILE, sent_evaluation.FILE, "sums.jsonl", BLUR_FILE}
    others = ("privacy/grants.json", "privacy/shared-trials.json", "approvals/answers.json", "alone/old")
    kept = [tmp_path / "data/rows.csv", *(state / name for name in records), *(silo.state / name for name in others)]
    for path in kept:
        path.parent.mkdir(exist_ok=True)
        path.write_text("{}")
    (state / "data").symlink_to(tmp_path / "data")
    (state / "checkpoints/1").touch()
    (state / "checkpoints").chmod(0o500)
    await silo.command(*PRUNE_ALL)
    assert {path.name for path in state.iterdir()} == records
    assert {path.read_text() for path in kept} == {"{}"}
    assert await silo.command("prune") == "nothing to remove\n"
    with pytest.raises(CliError, match="no state of this job"):
        await silo.command("logs", "old")


async def allow_and_prune(silo: AskingSilo, terms: JobTerms | None) -> str:
    """Lets the running agent allow job "a", withdraws the job, and returns the output of a prune."""
    silo.submit("a", terms)
    await silo.asks_about("a")
    await silo.command("approve", "a")
    await silo.reaches("a", "PolicyAllows")
    silo.hub.remove("a-x")
    await until(lambda: "gone" in silo.events("a"))
    output = await silo.command(*PRUNE_ALL)
    assert "(uid-a): removed" in output
    return output


async def test_a_running_agent_refuses_a_pruned_job_with_terms(silo: AskingSilo) -> None:
    async with silo.running():
        await allow_and_prune(silo, MASKED)
        silo.submit("a", MASKED)
        assert await silo.decided("a") == ["StateLost"]
        assert silo.events("a")[-3:] == ["gone", "pruned", "refused"]
        silo.submit("a")
        assert await silo.decided("a") == ["StateLost"], "dropping the terms does not help the hub"
        silo.submit("more", continues={"name": "a", "uid": "uid-a"})
        silo.submit("a", uid="next")
        assert await silo.decided("more", "a") == ["StateLost", "ApprovalOutdated"]


async def test_a_pruned_job_without_terms_can_return_and_be_continued(silo: AskingSilo) -> None:
    async with silo.running():
        assert "has removed this silo counts as deleted" in await allow_and_prune(silo, None)
        silo.submit("a")
        silo.submit("more", continues={"name": "a", "uid": "uid-a"})
        assert await silo.decided("a", "more") == ["PolicyAllows", "ApprovalPending"]


async def test_a_pruned_job_whose_terms_are_not_recorded_cannot_be_continued(silo: AskingSilo) -> None:
    leave_state(silo, "old")
    await silo.command(*PRUNE_ALL)
    async with silo.running():
        silo.submit("more", MASKED, continues={"name": "old", "uid": "uid-old"})
        assert await silo.decided("more") == ["StateLost"]


async def test_a_job_that_has_returned_is_pruned_and_recorded_again(silo: AskingSilo) -> None:
    model = leave_state(silo, "old")
    folder = model.parents[1]
    model.with_name("budget.json").write_text("{}")  # the job's own file, with which the folder stays
    os.utime(folder / "owner.json", (0, 0))
    await silo.command(*PRUNE_ALL)
    directory.make(folder, Owner("old-x", "old", "default", "uid-old", retained=True), b"key")
    model.touch()
    await silo.command(*PRUNE_ALL)
    assert (model.exists(), silo.events("old")) == (False, ["pruned", "pruned"])


async def test_nothing_is_removed_without_consent_or_without_the_hub(silo: AskingSilo) -> None:
    model = leave_state(silo, "old")
    assert "would remove 1" in await silo.command(*PRUNE_ALL, "--dry-run")
    assert "newer than --older-than" in await silo.command("prune", "--older-than=1d", "--yes")
    with pytest.raises(CliError, match="add --yes"):
        await silo.command("prune", "--include-newest")
    silo.hub.fault = kube.ApiError(0, "Unreachable", "refused")
    with pytest.raises(CliError, match="the hub could not be asked"):
        await silo.command(*PRUNE_ALL)
    silo.file.write_text(silo.file.read_text().replace("hospital-a", "hospital-b"))
    with pytest.raises(CliError, match="not for silo hospital-b"):
        await silo.command(*PRUNE_ALL)
    assert (model.exists(), silo.events("old")) == (True, [])


async def test_nothing_is_removed_that_cannot_be_recorded(silo: AskingSilo) -> None:
    leave_state(silo, "first")
    await silo.command(*PRUNE_ALL)
    (part,) = silo.state.glob("audit/*.jsonl")
    part.write_text(part.read_text().replace("first", "other"))
    model = leave_state(silo, "old")
    with pytest.raises(CliError, match="is corrupt"):
        await silo.command(*PRUNE_ALL)
    assert model.exists()


async def test_changes_during_the_question_remove_nothing_more(
    silo: AskingSilo, monkeypatch: pytest.MonkeyPatch
) -> None:
    models = [leave_state(silo, "old")]

    def answer_late(*_: Any, **__: Any) -> bool:
        silo.submit("old")
        models.append(leave_state(silo, "unlisted"))
        return True

    monkeypatch.setattr(prune_options, "has_terminal", lambda: True)
    monkeypatch.setattr(click, "confirm", answer_late)
    assert "skipped 1" in await silo.command("prune", "--include-newest")
    assert [model.exists() for model in models] == [True, True]


async def test_an_interrupted_prune_can_be_repeated(silo: AskingSilo, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = leave_state(silo, "old").parents[1]
    remove_tree = shutil.rmtree

    def fail_in_state(path: Path, **options: Any) -> None:
        if Path(path).is_relative_to(folder):
            raise OSError("Input/output error")
        remove_tree(path, **options)

    with monkeypatch.context() as patch:
        patch.setattr(shutil, "rmtree", fail_in_state)
        with pytest.raises(CliError, match="failed to remove"):
            await silo.command(*PRUNE_ALL)
    await silo.command(*PRUNE_ALL)
    assert (folder.exists(), silo.events("old")) == (False, ["pruned", "prune-failed", "pruned"])


def test_a_job_ages_from_its_deletion_or_replacement() -> None:
    events = [{"audit": "allowed", "uid": "first"}, {"audit": "refused", "uid": "second"}, {"audit": "gone"}]
    recorded = [{**event, "name": "a-x", "time": f"1970-01-01T00:0{n}:00Z"} for n, event in enumerate(events)]
    assert deletion_times(recorded) == {"first": 60, "second": 120}


async def test_only_unused_volumes_of_this_silo_and_hub_are_removable() -> None:
    api: Any = Api()
    differences = {"other-hub": {"umbel.dev/hub": "second"}, "other-silo": {names.SILO: "hospital-b"}}
    for uid in ("old", "live", "base", "mounted", "ending", *differences):
        labels = client(uid=uid).labels | {"umbel.dev/hub": "first"} | differences.get(uid, {})
        labels |= {} if uid == "ending" else {names.RETAINED: "true"}
        api.put(kube.PVC.kind, uid, "clients", labels=labels, meta={"creationTimestamp": "2027-01-01T00:00:00Z"})
    api.put(kube.PVC.kind, "dataset", "clients")
    api.put("Pod", "reader", "clients", spec={"volumes": [{"persistentVolumeClaim": {"claimName": "mounted"}}]})
    hub = HubUsage(label="first", jobs={"live"}, continued={"base": "digits"}, images={})
    found = await find_volumes(NamespaceStorage(api, "clients", site_file()), [hub], [])
    assert [item.entry["uid"] for item in found if not item.keep_reason] == ["old"]


def test_only_unused_images_of_this_engine_are_removable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stored = {name: engine.StoredImage(1, name == "running") for name in ("old", "live", "running", "of-docker", "own")}
    monkeypatch.setattr(engine, "ask_abilities", Mock())
    monkeypatch.setattr(engine, "inspect_image", lambda _, image: stored.get(image))
    for image in ("old", "live", "running", "of-docker", "removed-by-hand"):
        PulledImage(program="docker" if image == "of-docker" else "podman", image=image, time=0).record(tmp_path)
    site = site_file(datasets={}, process={"container": {"program": "podman"}})
    hub = HubUsage(label="", jobs=set(), continued={}, images={"live": "digits"})
    found = find_images(StateDirectory(tmp_path), site, [hub])
    assert [item.name for item in found if not item.keep_reason] == ["image old"]


async def test_an_image_is_removed_only_when_no_trial_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine, "ask_abilities", Mock())
    monkeypatch.setattr(engine, "inspect_image", Mock(return_value=engine.StoredImage(1, has_containers=False)))
    monkeypatch.setattr(engine, "remove_image", remove_image := Mock())
    monkeypatch.setattr(StateDirectory, "running_trials", Mock(side_effect=[["trial"], []]))
    PulledImage(program="podman", image="old", time=0).record(tmp_path)
    state = StateDirectory(tmp_path)
    site = site_file(datasets={}, process={"container": {"program": "podman"}})
    (during_trial,) = find_images(state, site, hubs=[])
    (afterwards,) = find_images(state, site, hubs=[])
    assert (during_trial.keep_reason, afterwards.keep_reason) == ("a trial is running", "")
    await afterwards.remove()
    remove_image.assert_called_once_with("podman", "old")
    assert list(find_images(state, site, hubs=[])) == [], "the agent no longer counts the image as its own"


async def test_only_image_files_that_nothing_needs_are_removed(tmp_path: Path) -> None:
    files = {image: ImageFile.of(tmp_path, image, "client") for image in ("old", "interrupted", "live", "named")}
    for image, file in files.items():
        file.record()
        file.path.with_suffix(".1.partial" if image == "interrupted" else ".sif").write_bytes(bytes(10))
    site = site_file(slurm={"container": {"images": {"alias": str(files["named"].path)}}})
    hub = HubUsage(label="", jobs=set(), continued={}, images={"live": "a"})
    found = list(find_image_files(StateDirectory(tmp_path), site, [hub]))
    assert {item.name: (item.size, item.keep_reason) for item in found} == {
        "image old": (10, ""),
        "image interrupted": (10, ""),
        "image live": (10, "job a uses it"),
        "image named": (10, "the site file refers to it"),
    }
    for item in found:
        if not item.keep_reason:
            await item.remove()
    left = {path.stem for path in (tmp_path / "image-files").iterdir()}
    assert left == {files["live"].path.stem, files["named"].path.stem}
