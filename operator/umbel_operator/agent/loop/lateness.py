"""Turns the deadlines that a silo's clients have missed into the agent's metrics. The hub learns none of this.

A process or a Slurm job leaves its counts in a file. A pod's volume is out of the agent's reach, and its NetworkPolicy
lets nobody in, so the agent takes the same lines from the pod's log, and keeps nothing else of it.
"""

import asyncio
import math
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from umbel.client.reporting.lateness import MissedDeadlines, parse_lateness, read_lateness
from umbel_operator import kube
from umbel_operator.agent.loop.metrics import AgentMetrics
from umbel_operator.agent.storage.directory import STATE, StateDirectory
from umbel_operator.agent.values.federatedclient import CLIENT, SILO
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

READ_SECONDS = 30.0
REFUSED_SECONDS = 3600.0  # between two tries without the right, each of which is a denial in the cluster's audit log
OVERLAP_SECONDS = 5  # two reads of a log overlap, so that no line falls between them
LINE_BYTES = 200  # more than a line about lateness has

MissedByClient = dict[str, Mapping[str, MissedDeadlines]]  # by the client's name, and by task


class LatenessReader(Protocol):
    async def read(self, clients: Collection[str]) -> MissedByClient:
        """Returns what these clients have missed. Raises OSError, ApiError or AccessError."""
        ...


class FolderReader:
    """Reads the counts of the clients whose state is in the agent's directory."""

    def __init__(self, directory: StateDirectory) -> None:
        self._directory = directory

    async def read(self, clients: Collection[str]) -> MissedByClient:
        return await asyncio.to_thread(self._read_folders, clients)

    def _read_folders(self, clients: Collection[str]) -> MissedByClient:
        return {
            folder.owner.client: read_lateness(folder.folder / STATE)
            for folder in self._directory.all()
            if folder.owner.client in clients and not folder.owner.retained  # a retained one is an earlier job's
        }


@dataclass(slots=True)
class _ContainerLog:
    """What is known of one container's log.

    Attributes:
        read_at: When the last complete read began.
    """

    read_at: float | None = None
    by_task: dict[str, MissedDeadlines] = field(default_factory=dict)


class PodLogReader:
    """Reads the counts of the clients that run in pods. After the first time, it reads only what is new in a log."""

    def __init__(self, api: kube.Kube, namespace: str, silo: str) -> None:
        self._api = api
        self._namespace = namespace
        self._silo = silo
        self._logs: dict[str, _ContainerLog] = {}  # by the container's id
        self._refused_at: float | None = None

    async def read(self, clients: Collection[str]) -> MissedByClient:
        if self._refused_at is not None and time.monotonic() < self._refused_at + REFUSED_SECONDS:
            return {}
        missed: MissedByClient = {}
        current_logs = {}
        for pod in await self._api.list(kube.POD, self._namespace, selector=f"{SILO}={self._silo},{CLIENT}"):
            client = pod["metadata"]["labels"][CLIENT]
            container = _find_running_container(pod)
            if client in clients and container:
                log = current_logs[container] = self._logs.get(container, _ContainerLog())
                try:
                    await self._read_new_lines(pod["metadata"]["name"], log)
                except kube.ApiError as error:
                    if error.status == 403:
                        self._note_refusal()
                        return {}
                    # One node that does not answer must not hide the clients on the others.
                    if error.status == 401:
                        raise
                missed[client] = log.by_task
        self._logs = current_logs
        return missed

    def _note_refusal(self) -> None:
        """The right is optional: a Role that a site has written for 0.5 lacks it."""
        if self._refused_at is None:
            logs.info("the metrics cannot show missed deadlines; grant the agent's Role get on pods/log")
        self._refused_at = time.monotonic()

    async def _read_new_lines(self, pod: str, log: _ContainerLog) -> None:
        started = time.monotonic()
        since = None if log.read_at is None else math.ceil(started - log.read_at) + OVERLAP_SECONDS
        tail = b""
        async for block in self._api.read_log(pod, "client", self._namespace, since_seconds=since):
            # A line may be split between two blocks.
            text = tail + block
            log.by_task.update(parse_lateness(text))
            tail = text[-LINE_BYTES:]
        log.read_at = started


def _find_running_container(pod: kube.Object) -> str:
    """Returns the id of the container in which the pod's client runs; "" if none does."""
    for container in (pod.get("status") or {}).get("containerStatuses") or ():
        if container["name"] == "client" and "running" in container.get("state", {}):
            return str(container.get("containerID", ""))
    return ""


class LatenessWatch:
    """Keeps the metrics up to date. They name no job, so the agent's log says which client is late."""

    def __init__(self, reader: LatenessReader, metrics: AgentMetrics) -> None:
        self._reader = reader
        self._metrics = metrics
        self._logged: set[tuple[str, str]] = set()  # (client, task)
        self._is_failing = False

    async def run(self, list_clients: Callable[[], Collection[str]]) -> None:
        while True:
            await asyncio.sleep(READ_SECONDS)
            await self.update(list_clients())

    async def update(self, clients: Collection[str]) -> None:
        """Reads the clients' missed deadlines and updates the metrics.

        Args:
            clients: The names of the clients that should currently take part in rounds.
        """
        try:
            missed = await self._reader.read(clients) if clients else {}
        except (OSError, kube.ApiError, AccessError) as error:
            if not self._is_failing:
                logs.warning("the metrics cannot show whether clients miss their deadlines", error=str(error))
            self._is_failing = True
            return
        self._is_failing = False
        late = {
            (client, task): deadlines
            for client, by_task in missed.items()
            for task, deadlines in by_task.items()
            if deadlines.count
        }
        for client, task in sorted(late.keys() - self._logged):
            logs.warning(f"a client's {task} missed its deadline; see the client's log for timings", client=client)
        self._logged = set(late)
        self._metrics.show_missed_deadlines([(task, deadlines) for (_, task), deadlines in late.items()])
