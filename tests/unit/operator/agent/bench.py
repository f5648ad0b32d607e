"""Silos without a cluster, in memory: a state directory, processes or a scheduler's queue, and an agent's passes over
them. A pass may be interrupted anywhere, as if the agent were killed."""

import itertools
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from unit.operator.agent.silo import KEY, federated_client, site_file

from umbel.wire.pki import Authority, silo_id
from umbel_operator.agent.backends.local.actions import (
    InstallCertificate,
    MakeKey,
    RecordFirstStart,
    RecordStart,
    Remove,
    RemoveSecrets,
    Retain,
)
from umbel_operator.agent.backends.local.folder_client import FolderClient
from umbel_operator.agent.backends.process.launcher import Exit, ProcessState
from umbel_operator.agent.backends.process.process_client import (
    ProcessClient,
    SignalProcess,
    StartContainer,
    StartProcess,
)
from umbel_operator.agent.backends.slurm.jobs import CancelJob, SlurmJobs, SubmitJob, job_name
from umbel_operator.agent.backends.slurm.scheduler.base import BatchJob
from umbel_operator.agent.backends.slurm.slurm_client import SlurmClient
from umbel_operator.agent.decisions.policy import decide
from umbel_operator.agent.decisions.reconcile import plan_removal, plan_stop, reconcile
from umbel_operator.agent.decisions.time_limit import within_time_limit
from umbel_operator.agent.settings import site
from umbel_operator.agent.storage.directory import ClientFolder
from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.answers import ApprovalAnswer
from umbel_operator.agent.values.client_records import ClientStart, Owner
from umbel_operator.agent.values.federatedclient import FederatedClient
from umbel_operator.agent.values.plan import ClientPlan, Clocks

Object = dict[str, Any]
ROOT = Path("/srv/umbel/clients")
PROCESS = {"python": "/srv/venv/bin/python", "appPath": ["/srv/code"], "environment": {"A": "b"}}
SLURM = {"python": "/srv/venv/bin/python", "partition": "fl"}
FINAL = '{"outcome": "Complete", "final": 30}'
LONG = 10_000.0


class Crash(Exception):
    """The agent is killed."""


class Bench:
    """What remains when the agent dies. `one_pass` ends with the agent's death after ``steps`` steps."""

    def __init__(self, ca: Path, site_: site.SiteFile) -> None:
        self.authority = Authority.create(ca)
        self.site = site_
        self.fc = federated_client(authorities=self.authority.bundle.decode())
        self.folders: dict[Path, ClientFolder] = {}
        self.now = time.time()  # certificates are signed by the real clock
        self.gone = False
        self.again: float | None = None
        self.answers: dict[str, ApprovalAnswer] = {}

    # ---- the hub

    def change(self, **spec: Any) -> None:
        self.fc["spec"] = {key: value for key, value in {**self.fc["spec"], **spec}.items() if value is not None}
        self.fc["metadata"]["generation"] += 1

    def sign(self) -> None:
        request = self.fc["status"]["certificateRequest"].encode()
        self.change(certificate=self.authority.sign_request(request, silo_id("umbel.local", "hospital-a")).decode())

    def said(self, type_: str) -> tuple[str, str]:
        found = {entry["type"]: entry for entry in self.fc["status"]["conditions"]}
        return found[type_]["status"], found[type_]["reason"]

    def words(self) -> str:
        return next(str(c["message"]) for c in self.fc["status"]["conditions"] if c["type"] == "Ready")

    # ---- the agent

    def managed(self, client: FederatedClient | None) -> FolderClient:
        raise NotImplementedError

    def do(self, action: object, steps: Iterator[None]) -> None:
        raise NotImplementedError

    def plan(self) -> ClientPlan:
        if self.gone:
            return plan_removal(self.managed(None))
        try:
            read = federatedclient.read(self.fc)
        except ValueError:
            return plan_stop(self.managed(None))
        managed = self.managed(read)
        decision = within_time_limit(
            read, decide(read, self.site, self.answers), self.site.policy, managed.first_started, self.now
        )
        return reconcile(read, decision, managed, Clocks(self.now, self.now))

    def one_pass(self, steps: int | None = None) -> ClientPlan:
        """``steps``: after so many of the pass's steps, Crash is raised."""
        left = _steps(steps)
        plan = self.plan()
        for action in plan.actions:
            self.do(action, left)
        if plan.status is not None:
            self.fc["status"] = plan.status
        self.again = plan.again
        return plan

    def settle(self, passes: int = 40) -> None:
        """Makes passes until nothing more is written. Time passes as the passes ask for it."""
        for _ in range(passes):
            plan = self.one_pass()
            if not plan.writes and (plan.again is None or plan.again > LONG):
                return
            self.now += min(plan.again or 0.0, 400.0)
        raise AssertionError("the passes do not come to rest")

    def begin(self) -> None:
        """Makes passes until the client has a key and a certificate, and runs."""
        self.one_pass()
        self.one_pass()
        self.sign()
        self.settle()

    # ---- the disk

    @property
    def only(self) -> ClientFolder:
        (kept,) = self.folders.values()
        return kept

    def report(self, text: str) -> None:
        for folder, kept in self.folders.items():
            self.folders[folder] = replace(kept, report=text)

    def write(self, action: object, steps: Iterator[None]) -> None:
        match action:
            case MakeKey(folder, owner):
                before = self.folders.get(folder, ClientFolder(folder, owner))
                self.folders[folder] = replace(before, owner=owner, key=KEY.decode(), certificate="", authorities="")
            case InstallCertificate(folder, certificate, authorities):
                self._change(folder, certificate=certificate, authorities=authorities)
            case RemoveSecrets(folder):
                self._change(folder, key="", certificate="", authorities="")
            case RecordFirstStart(folder, at):
                self._change(folder, begun=at)
            case RecordStart(folder, start):
                self._change(folder, start=start)
            case Retain(folder, owner):
                self._change(folder, owner=replace(owner, retained=True))
            case Remove(folder):
                del self.folders[folder]
            case _:
                raise AssertionError(action)
        next(steps)

    def _change(self, folder: Path, **fields: Any) -> None:
        self.folders[folder] = replace(self.folders[folder], **fields)

    def home(self, client: FederatedClient | None) -> Path | None:
        return None if client is None else ROOT / Owner.of(client).folder


class Machine(Bench):
    """Processes by the tokens of their starts. ``stubborn``: they ignore TERM."""

    def __init__(self, ca: Path, **parts: Any) -> None:
        super().__init__(ca, site_file(**{"datasets": {"named": {}}, "process": PROCESS, **parts}))
        self.alive: list[str] = []
        self.exits: dict[str, Exit] = {}
        self.stubborn = False

    def managed(self, client: FederatedClient | None) -> ProcessClient:
        sights = {k.folder: self.sight(k.start) for k in self.folders.values() if k.start is not None}
        return ProcessClient(
            client, self.site, list(self.folders.values()), sights, self.home(client), {"PATH": "/bin"}, self.now
        )

    def sight(self, start: ClientStart) -> ProcessState:
        alive = start.token in self.alive
        return ProcessState(alive, alive, self.exits.get(start.token))

    def do(self, action: object, steps: Iterator[None]) -> None:
        match action:
            case StartProcess(folder, start) | StartContainer(folder, start):
                self.write(RecordStart(folder, start), steps)
                self.alive.append(start.token)
                next(steps)
            case SignalProcess(_, token, number):
                if token in self.alive and (number.name == "SIGKILL" or not self.stubborn):
                    self.end(token, 75 if number.name == "SIGTERM" else None)
                next(steps)
            case _:
                self.write(action, steps)

    def end(self, token: str, code: int | None) -> None:
        self.alive.remove(token)
        if code is not None:
            self.exits[token] = Exit(code, self.now)


class Queue(Bench):
    """A scheduler. ``loses``: what happens to the next submissions: True, the answer is lost; "late", the job also
    appears only after `arrive` is called. ``told``: job and signal of every `scancel`. ``stubborn``: clients ignore
    TERM."""

    def __init__(self, ca: Path, **parts: Any) -> None:
        super().__init__(ca, site_file(**{"datasets": {"named": {}}, "slurm": SLURM, **parts}))
        self.jobs: list[BatchJob] = []
        self.history: dict[str, BatchJob] = {}
        self.late: list[BatchJob] = []
        self.loses: list[object] = []
        self.refuses = False
        self.stubborn = False
        self.told: list[tuple[str, str]] = []
        self.outlet = ""
        self._numbers = itertools.count(1)

    def managed(self, client: FederatedClient | None) -> SlurmClient:
        jobs = SlurmJobs(tuple(self.jobs), self.history, "umbel mark")
        folders, surroundings = list(self.folders.values()), {"PATH": "/bin"}
        return SlurmClient(client, self.site, folders, jobs, self.home(client), surroundings, self.now, self.outlet)

    def do(self, action: object, steps: Iterator[None]) -> None:
        match action:
            case SubmitJob(folder, start, _, options):
                self.write(RecordStart(folder, start), steps)
                job = BatchJob(
                    str(next(self._numbers)), "PENDING", options.name, options.comment, "Priority", submitted=self.now
                )
                if self.refuses:
                    self.write(RecordStart(folder, replace(start, refused="SubmissionRefused", words="no")), steps)
                    return
                lost = self.loses.pop(0) if self.loses else False
                (self.late if lost == "late" else self.jobs).append(job)
                next(steps)
                if not lost:
                    self.write(RecordStart(folder, replace(start, job=job.id)), steps)
            case CancelJob(id, signal):
                if not signal:
                    self.become(id, "CANCELLED")
                elif not self.stubborn:
                    self.become(id, "FAILED", exit_code=75)
                self.told.append((id, signal))
                next(steps)
            case _:
                self.write(action, steps)

    def arrive(self) -> None:
        """Starts the jobs that were submitted late. Each script first looks for its token."""
        for job in self.late:
            start = next((k.start for k in self.folders.values()), None)
            wanted = start is not None and start.cancelled is None
            mine = wanted and start is not None and job_name("hospital-a", start.token) == job.name
            self.jobs.append(replace(job, state="RUNNING" if mine else "FAILED", exit_code=None if mine else 75))
        self.late = []

    def become(self, id: str, state: str, **fields: Any) -> None:
        ended = self.now if state not in ("PENDING", "RUNNING") else None
        self.jobs = [replace(j, state=state, ended=ended, **fields) if j.id == id else j for j in self.jobs]

    @property
    def active(self) -> list[BatchJob]:
        return [job for job in self.jobs if job.state in ("PENDING", "RUNNING")]


def _steps(limit: int | None) -> Iterator[None]:
    for _ in itertools.count() if limit is None else range(limit):
        yield
    raise Crash
