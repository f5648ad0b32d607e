"""When `umbel submit` starts and deletes the reading pod, and what it reads while the server still runs.

The API server is in memory, where each pod runs at once. The pods' commands run here, on a folder.
"""

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import yaml
from unit.server import disk

from umbel import Job
from umbel.job import parse, resolve
from umbel.provenance.digest import describe_stored_tensors
from umbel.provenance.origin import HUB, start_origin, write_origin
from umbel.provenance.record_file import locate_record, read_record
from umbel.runner.directory import RunDirectory
from umbel_operator.api import names
from umbel_operator.api.conditions import Condition, merge, timestamp
from umbel_operator.cli import following
from umbel_operator.cli.outage_retrier import OutageRetrier
from umbel_operator.cli.submit import early_reader, hub_run
from umbel_operator.cli.submit.early_reader import EarlyReader
from umbel_operator.hub.control import reading_pods
from umbel_operator.kube import ApiError, Object, volume_reader

from .api_fake import Api

NOW = 1_800_000_000
SERVER = "study-server-0"
MANIFEST = yaml.safe_load(Job("client:app", name="study", image="registry.example.org/study:1").yaml())


def running(container: str) -> Object:
    return {"phase": "Running", "containerStatuses": [{"name": container, "state": {"running": {}}}]}


class Hub(Api):
    """Has one job that trains, with its volume and its server."""

    def __init__(self) -> None:
        super().__init__()
        self.created: list[Object] = []
        self.new_status: Object | ApiError = running("reader")
        self.commands: list[str] = []  # the pod of each command
        self.after_command: Callable[[], None] = lambda: None
        labels = {names.COMPONENT: "model", names.JOB: "study", names.JOB_UID: "1"}
        meta = {"annotations": {names.IMAGE: "image"}}
        self.volume = self.put("PersistentVolumeClaim", "model", "lab", labels=labels, meta=meta, spec={})
        spec = {"nodeName": "node-a", "volumes": [{"persistentVolumeClaim": {"claimName": "model"}}]}
        self.server = self.put("Pod", SERVER, "lab", spec=spec, status=running("server"))
        fields = {"apiVersion": MANIFEST["apiVersion"], "spec": MANIFEST["spec"], "status": {}}
        self.job = self.put("FederatedJob", "study", "lab", meta={"uid": "1"}, **fields)

    def now(self) -> float:
        return NOW

    async def create(self, pod: Object) -> Object:
        if isinstance(self.new_status, ApiError):
            raise self.new_status
        self.created.append(pod)
        return self.put("Pod", pod["metadata"]["name"], "lab", spec=pod["spec"], status=self.new_status)

    @property
    def readers(self) -> list[str]:
        return [name for name in self.names("Pod") if name != SERVER]

    def ending_in(self, seconds: float) -> Object:
        self.job["status"]["round"] = {"number": 1, "expectedEnd": timestamp(NOW + seconds)}
        return self.job

    def end(self, outcome: str) -> None:
        conditions = merge((), [Condition(outcome, "True", "Ended"), Condition("ServerReady", "True", "Up")], 1, NOW)
        self.job["status"] = {"conditions": conditions, "round": {"number": 1}}


@pytest.fixture
def hub(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Any:
    hub = Hub()

    async def read(_: object, __: str, pod: str, ___: str, command: list[str]) -> AsyncIterator[bytes]:
        hub.commands.append(pod)
        words = [sys.executable, *(word.replace("/state/", f"{tmp_path}/") for word in command[1:])]
        printed = await asyncio.to_thread(subprocess.check_output, words)
        hub.after_command()
        yield printed

    monkeypatch.setattr(volume_reader, "read", read)
    monkeypatch.setattr(early_reader, "CHECK_SECONDS", 0.001)
    monkeypatch.setattr(hub_run, "ORIGIN_POLL_SECONDS", 0.0)
    return hub


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 - the API server in memory has no watch
            await asyncio.sleep(0)


# ---- starting and deleting the pod


async def test_the_pod_starts_on_the_servers_node_shortly_before_the_end(hub: Any) -> None:
    async with EarlyReader(hub) as early:
        early.observe(hub.ending_in(10))
        await until(lambda: hub.readers)
        early.observe(hub.ending_in(5))
        assert await (await early.take()).is_running(hub, "lab")
    assert [pod["spec"]["nodeName"] for pod in hub.created] == ["node-a"]
    assert not hub.readers


@pytest.mark.parametrize(
    "obstacle",
    [
        lambda hub: hub.ending_in(3600),
        lambda hub: hub.job["status"].clear(),
        lambda hub: hub.volume["spec"].update(accessModes=["ReadWriteOncePod"]),
        lambda hub: hub.gone("Pod", SERVER),
        lambda hub: hub.server["status"].clear(),
        lambda hub: hub.server["metadata"].update(deletionTimestamp=timestamp(NOW)),
    ],
    ids=["long job", "no estimate", "exclusive volume", "no server", "starting server", "stopping server"],
)
async def test_no_pod_starts_early(hub: Any, obstacle: Callable[[Hub], None]) -> None:
    hub.ending_in(10)
    obstacle(hub)
    async with EarlyReader(hub) as early:
        early.observe(hub.job)
        await early.take()
    assert not hub.created


@pytest.mark.parametrize("status", [running("reader"), {"phase": "Pending"}], ids=["running", "pending"])
@pytest.mark.parametrize(
    "event",
    [
        lambda hub, _: hub.gone("Pod", SERVER),
        lambda hub, _: hub.server["metadata"].update(deletionTimestamp=timestamp(NOW)),
        lambda hub, _: hub.server["metadata"].update(uid="another"),
        lambda _, patches: patches.setattr(early_reader, "time", AsyncMock(monotonic=lambda: float("inf"))),
    ],
    ids=["server gone", "job suspended", "server replaced", "job too slow"],
)
async def test_the_pod_is_deleted_for_good_if_the_job_does_not_end(
    hub: Any, monkeypatch: pytest.MonkeyPatch, event: Any, status: Object
) -> None:
    hub.new_status = status
    async with EarlyReader(hub) as early:
        early.observe(hub.ending_in(10))
        await until(lambda: hub.readers)
        event(hub, monkeypatch)
        await until(lambda: not hub.readers)
        early.observe(hub.ending_in(10))
        await early.take()
    assert len(hub.created) == 1


async def test_the_pod_stays_if_the_server_stops_because_the_job_has_ended(hub: Any) -> None:
    async with EarlyReader(hub) as early:
        early.observe(hub.ending_in(10))
        await until(lambda: hub.readers)
        hub.end("Complete")
        hub.gone("Pod", SERVER)
        await until(early._holding.done)
        assert await (await early.take()).is_running(hub, "lab")


@pytest.mark.parametrize("status", [running("reader"), {"phase": "Pending"}], ids=["running", "pending"])
async def test_an_interrupted_wait_deletes_the_pod(hub: Any, status: Object) -> None:
    async def wait() -> None:
        async with EarlyReader(hub) as early:
            early.observe(hub.ending_in(10))
            await asyncio.Future()

    hub.new_status = status
    waiting = asyncio.create_task(wait())
    await until(lambda: hub.readers)
    waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    assert not hub.readers


@pytest.mark.parametrize(
    ("phase", "age", "is_deleted"),
    [
        ("Succeeded", 130, True),
        ("Failed", 1, True),
        ("Pending", 200, True),
        ("Pending", 100, False),
        ("Running", 9000, False),
    ],
)
async def test_the_operator_deletes_the_pods_of_killed_commands(
    hub: Any, phase: str, age: int, is_deleted: bool
) -> None:
    labels = {names.MANAGED_BY: "umbel", names.COMPONENT: "model-reader"}
    fields = {"meta": {"creationTimestamp": timestamp(NOW - age)}, "status": {"phase": phase}}
    hub.put("Pod", "umbel-model-left", "lab", labels=labels, **fields)
    hub.put("Pod", "umbel-model-of-a-silo", "lab", labels={names.MANAGED_BY: "umbel"}, **fields)
    hub.put("Pod", "theirs", "lab", labels=labels, **fields)
    await reading_pods.sweep(hub)
    assert hub.calls == ["delete Pod/umbel-model-left"] * is_deleted


@pytest.mark.parametrize("ended", ["reader", "proxy"])
async def test_only_the_reading_container_decides_whether_a_pod_has_ended(hub: Any, ended: str) -> None:
    labels = {names.MANAGED_BY: "umbel", names.COMPONENT: "model-reader"}
    states = {"proxy": "running", "reader": "running", ended: "terminated"}
    containers = [{"name": name, "state": {state: {}}} for name, state in states.items()]
    hub.put(
        "Pod", "umbel-model-left", "lab", labels=labels, status={"phase": "Running", "containerStatuses": containers}
    )
    await reading_pods.sweep(hub)
    assert hub.calls == ["delete Pod/umbel-model-left"] * (ended == "reader")


async def test_following_a_job_starts_the_pod(hub: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(following, "POLL_SECONDS", 0.0)
    monkeypatch.setattr(following, "describe_status_age", AsyncMock(return_value=""))

    def end_once_the_pod_runs(_: Object) -> None:
        if hub.readers:
            hub.end("Complete")

    async with asyncio.timeout(30), EarlyReader(hub) as early:
        await early.follow_job(OutageRetrier(hub, print), hub.ending_in(10), end_once_the_pod_runs)
        assert await (await early.take()).is_running(hub, "lab")


# ---- reading


class Volume:
    """The files of a job that has completed one round. Its server has not completed the origin yet."""

    def __init__(self, folder: Path, hub: Hub) -> None:
        self.state = folder / "job"
        saved = disk.store(self.state / "checkpoints").save(1, disk.model(1), disk.LAYOUT, {}, {})
        self.model = saved.path
        line = {"round": 1, "attempt": 1, "outcome": "Committed", "invited": 3, "full": 3}
        (self.state / "history.jsonl").write_text(json.dumps(line) + "\n")
        (self.state / "server.log.1").write_text("older\n")
        (self.state / "server.log").write_text("newer\n")
        self.origin = start_origin(self.state, resolve(parse(MANIFEST)), "1", HUB, has_rounds=False)
        write_origin(self.state, self.origin)
        final = {"round": 1, "digest": f"sha256:{saved.digest}", "path": str(saved.path)}
        hub.volume["metadata"]["annotations"][names.MODEL] = json.dumps(final)
        hub.end("Complete")

    def complete_origin(self) -> None:
        write_origin(self.state, replace(self.origin, outcome="Complete", tensors=describe_stored_tensors(self.model)))


async def download(hub: Any, folder: Path) -> RunDirectory:
    run = RunDirectory.create(folder / "run", folder / "run/job.yaml", {}, text=hub_run.dump_manifest(hub.job))
    await hub_run.download_results(hub, hub.job, run, volume_reader.SharedReader())
    assert not hub.readers
    return run


@pytest.fixture
def wait_for_exit(hub: Any, monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    """Replaces the wait for the server's exit: the server exits at once, and leaves room for a pod."""

    async def stop_server(*_: object) -> object:
        assert not hub.commands
        hub.gone("Pod", SERVER)
        hub.new_status = running("reader")
        return await hub_run.find_volume(hub, hub.job)

    monkeypatch.setattr(hub_run, "readable", waiting := AsyncMock(side_effect=stop_server))
    return waiting


async def test_two_commands_in_one_pod_read_a_complete_job(hub: Any, tmp_path: Path, wait_for_exit: AsyncMock) -> None:
    volume = Volume(tmp_path, hub)
    volume.complete_origin()
    commands_at_first_answer = []
    hub.after_command = lambda: commands_at_first_answer.append(len(hub.commands))
    run = await download(hub, tmp_path)
    wait_for_exit.assert_not_called()
    assert hub.commands == [pod["metadata"]["name"] for pod in hub.created] * 2
    assert commands_at_first_answer == [2, 2]
    assert run.model.read_bytes() == volume.model.read_bytes()
    assert run.server_log.read_text() == "older\nnewer\n"


async def test_the_record_waits_for_the_complete_origin(hub: Any, tmp_path: Path) -> None:
    volume = Volume(tmp_path, hub)
    hub.after_command = lambda: volume.complete_origin() if len(hub.commands) == 4 else None
    run = await download(hub, tmp_path)
    assert read_record(locate_record(run.model))["outcome"] == "Complete"
    assert describe_stored_tensors(volume.model)["digest"] in run.report.read_text()


async def test_an_origin_that_stays_incomplete_does_not_block_the_model(hub: Any, tmp_path: Path) -> None:
    volume = Volume(tmp_path, hub)
    hub.after_command = lambda: hub.gone("Pod", SERVER)
    assert (await download(hub, tmp_path)).model.read_bytes() == volume.model.read_bytes()


@pytest.mark.parametrize("case", ["failed job", "exclusive volume", "full quota", "full node"])
async def test_other_downloads_wait_for_the_servers_exit(
    hub: Any, tmp_path: Path, wait_for_exit: AsyncMock, case: str
) -> None:
    volume = Volume(tmp_path, hub)
    volume.complete_origin()
    if case == "failed job":  # its server may still be writing a checkpoint
        del hub.volume["metadata"]["annotations"][names.MODEL]
        hub.end("Failed")
    elif case == "exclusive volume":
        hub.volume["spec"]["accessModes"] = ["ReadWriteOncePod"]
    else:
        refusal = ApiError(403, "Forbidden", "exceeded quota")
        hub.new_status = refusal if case == "full quota" else {"phase": "Failed", "reason": "OutOfcpu"}
    run = await download(hub, tmp_path)
    wait_for_exit.assert_called_once()
    assert run.model.read_bytes() == volume.model.read_bytes()


async def test_a_pod_that_has_idled_out_is_replaced(hub: Any, tmp_path: Path) -> None:
    contents = {"large": b"0\n" * 2**20 + b"end", "empty": b"", "small": b"7\n"}
    for name, content in contents.items():
        (tmp_path / name).write_bytes(content)
    async with volume_reader.SharedReader() as reader:
        claim = volume_reader.VolumeClaim("model", "lab", "image", shared=reader)
        for _ in range(2):
            assert await volume_reader.read_each(hub, claim, "missing", *contents) == {"missing": b"", **contents}
            (name,) = hub.readers
            hub.one("Pod", name)["status"] = {"phase": "Succeeded"}
    assert len(set(hub.commands)) == 2
