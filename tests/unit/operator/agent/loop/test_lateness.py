"""An agent shows its own silo which deadlines the clients in its directory have missed."""

import os
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from umbel.client.reporting.lateness import FILE, Lateness
from umbel_operator import kube
from umbel_operator.agent.loop import lateness
from umbel_operator.agent.loop.lateness import FolderReader, LatenessWatch, PodLogReader
from umbel_operator.agent.loop.metrics import AgentMetrics
from umbel_operator.agent.storage import directory
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.federatedclient import CLIENT
from umbel_operator.service import logs

NAMES = ("deadlines_missed_in_a_row", "late_task_allowed_seconds", "late_task_needed_seconds")


class Silo:
    def __init__(self, path: Path) -> None:
        (path / "clients").mkdir()
        self.directory = directory.StateDirectory(path)
        self.metrics = AgentMetrics("1")
        self.watch = LatenessWatch(FolderReader(self.directory), self.metrics)

    def make_state(self, client: str, *, retained: bool = False) -> Path:
        owner = replace(Owner(client, "trial", "oncology", "0" * 36), retained=retained)
        directory.make(self.directory.folder(owner), owner, b"key")
        return self.directory.folder(owner) / directory.STATE

    async def shown(self, *clients: str, task: str = "training") -> list[float | None]:
        await self.watch.update(clients)
        return [self.metrics.registry.get_sample_value(f"fl_agent_{name}", {"task": task}) for name in NAMES]


async def test_the_client_that_has_missed_the_most_is_shown_without_its_name(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    slow = Lateness(silo.make_state("slow"))
    slow.missed(1, evaluation=False, allowed_seconds=20, needed_seconds=44)
    slow.missed(2, evaluation=False, allowed_seconds=20, needed_seconds=45)
    Lateness(silo.make_state("unlucky")).missed(9, evaluation=False, allowed_seconds=600, needed_seconds=None)
    assert await silo.shown("slow", "unlucky") == [2, 20, 45]
    assert b"slow" not in silo.metrics.text()
    assert await silo.shown("slow", "unlucky", task="evaluation") == [0, 0, 0]
    slow.in_time(evaluation=False)
    assert await silo.shown("slow", "unlucky") == [1, 600, 600]
    assert await silo.shown("slow") == [0, 0, 0], "the other job has ended"


async def test_what_an_earlier_job_has_left_does_not_count(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    Lateness(silo.make_state("slow", retained=True)).missed(1, evaluation=False, allowed_seconds=20, needed_seconds=45)
    assert await silo.shown("slow") == [0, 0, 0]


async def test_a_pipe_in_place_of_the_file_is_not_waited_for(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    os.mkfifo(silo.make_state("odd") / FILE)
    assert await silo.shown("odd") == [0, 0, 0]


class ClusterWithOlderRole:
    """Stands in for an API server that lets the agent list its pods, but not read their logs."""

    denials = 0

    async def list(self, *_: object, **__: object) -> list[kube.Object]:
        container = {"name": "client", "containerID": "test://1", "state": {"running": {}}}
        metadata = {"name": "study-0", "labels": {CLIENT: "study"}}
        return [{"metadata": metadata, "status": {"containerStatuses": [container]}}]

    def read_log(self, *_: object, **__: object) -> AsyncIterator[bytes]:
        self.denials += 1
        raise kube.ApiError(403, "Forbidden", 'cannot get resource "pods/log"')


async def test_a_role_without_logs_gives_no_warning_and_is_rarely_tried(monkeypatch: pytest.MonkeyPatch) -> None:
    notes: list[str] = []
    monkeypatch.setattr(logs, "info", notes.append)
    monkeypatch.setattr(logs, "warning", lambda text, **_: pytest.fail(text))
    cluster = ClusterWithOlderRole()
    watch = LatenessWatch(PodLogReader(cluster, "silo", "clinic"), AgentMetrics("1"))
    for _ in range(3):
        await watch.update(["study"])
    assert cluster.denials == 1
    monkeypatch.setattr(lateness, "REFUSED_SECONDS", 0.0)
    await watch.update(["study"])
    assert cluster.denials == 2
    (note,) = notes
    assert "get on pods/log" in note
