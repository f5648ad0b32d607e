"""A cluster whose servers run the real round engine, and an oracle that knows what has really happened in it.

The silos' clients, the pods and the network are simulated. The oracle reads none of the engine's counts: it notes
whose updates it has delivered for each committed round.
"""

import json
import re
from dataclasses import dataclass, field

from unit.operator.hub.world import record
from unit.rounds.play import Play

from umbel.job import parse, resolve
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.server.telemetry.silo_table import SiloTable
from umbel.status.decoder import decode_status
from umbel_operator.api.conditions import timestamp
from umbel_operator.cli.overview import job_state
from umbel_operator.cli.results import job_screen
from umbel_operator.hub.admin import Unreachable
from umbel_operator.hub.observed import ReportedStatus, ServerInstructions
from umbel_operator.kube import Object

from .api import Server as Api
from .cluster import LINGER_SECONDS, Admin, Cluster, Process
from .virtual import Clock

TRAINING_SECONDS = 10
SLOW_SECONDS = 45
NOTICE_SECONDS = 4  # the status may lag so long behind what has happened


@dataclass
class Truth:
    """What has really happened to the one job. ``cut``, ``slow``: silos. ``cohorts``: of each committed round."""

    cut: set[str] = field(default_factory=set)
    slow: set[str] = field(default_factory=set)
    cohorts: list[set[str]] = field(default_factory=list)
    missed_timeouts: set[int] = field(default_factory=set)  # those whose deadline a connected silo has missed
    admin_port_blocked: bool = False
    image_missing: bool = False
    saved_engine: Object | None = None  # with the next: the job's volume
    saved_table: Object = field(default_factory=dict)


class EngineServer:
    """One process of the job's server, with the clients that are connected to it."""

    def __init__(self, truth: Truth, manifest: str, epoch: int) -> None:
        job = resolve(parse(json.loads(manifest)))
        self.truth = truth
        self.play = Play(job, snapshot=truth.saved_engine, epoch=epoch, members=None, now=Clock.time())
        self.table = SiloTable(job, truth.saved_table)
        self.started = Clock.time()
        self.connected: set[str] = set()
        self.instructions: ServerInstructions | None = None
        self._done_at: dict[str, float] = {}  # of the silos that train in the open attempt
        self._delivered: set[str] = set()

    def take_instructions(self, instructions: ServerInstructions) -> None:
        self.instructions = instructions
        values = {
            "total": instructions.total,
            "updates": instructions.updates,
            "timeoutSeconds": instructions.timeouts["timeoutSeconds"],
        }
        self.play.tell(ev.SettingsEdited(values))
        self.play.tell(ev.MembersChanged(instructions.members))

    def tick(self, running_clients: set[str]) -> None:
        play = self.play
        play.wait(Clock.time() - play.now)
        reachable = running_clients - self.truth.cut
        for silo in sorted(self.connected - reachable):
            play.leave(silo)
            self.table.left(silo, play.sessions[silo])
        for silo in sorted(reachable - self.connected):
            session = play.sessions[silo] = play.sessions.get(silo, 0) + 1
            play.tell(ev.Joined(silo, session, 100, reconnected=True))
            self.table.joined(silo, session)
        self.connected = reachable
        self._carry_out_actions()
        for silo in sorted(reachable & self._done_at.keys()):
            if self._done_at[silo] <= play.now:
                del self._done_at[silo]
                play.update(silo)
        self._carry_out_actions()
        self.truth.saved_engine = play.engine.snapshot()
        self.truth.saved_table = self.table.state()

    def _carry_out_actions(self) -> None:
        while self.play.done:
            action = self.play.done.pop(0)
            if isinstance(action, do.OpenRound):
                self._delivered = set()
                seconds = {
                    silo: SLOW_SECONDS if silo in self.truth.slow else TRAINING_SECONDS for silo in action.cohort
                }
                self._done_at = {silo: self.play.now + needed for silo, needed in seconds.items()}
            elif isinstance(action, do.SendTask) and action.evaluation and action.silo in self.connected:
                self.play.evaluate(action.silo)
            elif isinstance(action, do.CloseEvaluation):
                self.play.evaluated()
            elif isinstance(action, do.Fold):
                self._delivered.add(action.silo)
            elif isinstance(action, do.Commit | do.Abandon):
                if self.instructions and self._done_at.keys() & self.connected:
                    self.truth.missed_timeouts.add(self.instructions.timeouts["timeoutSeconds"])
                self._done_at = {}
            if isinstance(action, do.Commit):
                self.truth.cohorts.append(self._delivered)
                self.table.open_attempt()
                self.table.took_part(self._delivered)
                self.table.commit()
                self.play.committed()

    def status(self) -> Object:
        view = self.play.engine.view(self.play.now)
        return {
            "phase": view.phase,
            "reason": view.reason,
            "message": view.message,
            "warnings": dict(view.warnings),
            "history": [record(number, full=len(silos)) for number, silos in enumerate(self.truth.cohorts, 1)],
            "silos": [row.as_json() for row in self.table.rows(view.phase, view.reason)],
        }


class EngineCluster(Cluster):
    """A cluster with one job. ``server``: None while none runs."""

    def __init__(self, api: Api, silos: tuple[str, ...]) -> None:
        super().__init__(api, silos)
        self.truth = Truth()
        self.server: EngineServer | None = None
        self.cannot_pull = False
        self.template: Object | None = None  # of the server's pod

    def tick(self) -> None:
        self.cannot_pull = False
        super().tick()
        if not any(process.runs for process in self.processes.values()):
            self.server = None

    def _pod_of(self, stateful_set: Object) -> None:
        """A StatefulSet replaces its pod when the template has changed."""
        if stateful_set["spec"]["template"] != self.template:
            self.template = stateful_set["spec"]["template"]
            self.api.delete_now(("Pod", "default", f"{stateful_set['metadata']['name']}-0"))
        super()._pod_of(stateful_set)

    def _server(self, pod: Object, process: Process) -> None:
        if process.runs is None:
            self._start(pod, process)
            return
        assert self.server is not None
        self.server.tick(set(self._training_silos(process.training.uid, self.server.instructions)))
        process.training.rounds = len(self.truth.cohorts)
        if self.server.play.phase not in ("Complete", "Failed"):
            process.runs = Clock.time()
        elif Clock.time() > process.runs + LINGER_SECONDS:
            self.ends(pod, int(self.server.play.phase == "Failed"))

    def _start(self, pod: Object, process: Process) -> None:
        if self.truth.image_missing:
            self.cannot_pull = True
            status = {"containerStatuses": [{"name": "server", "state": {"waiting": {"reason": "ErrImagePull"}}}]}
            if pod["status"] != status:
                self.api.put({**pod, "status": status})
            return
        super()._server(pod, process)
        if process.runs is not None:
            (config_map,) = self.api.all("ConfigMap")
            self.server = EngineServer(self.truth, config_map["data"]["job.json"], process.training.epoch)
            (pod,) = self.api.all("Pod")
            ready = {"type": "Ready", "status": "True", "lastTransitionTime": timestamp(Clock.time())}
            self.api.put({**pod, "status": {**pod["status"], "conditions": [ready]}})


class EngineAdmin(Admin):
    """The admin port of that server, which a NetworkPolicy may block."""

    def _reach(self, address: str) -> Process:
        process = self.answering(address)
        if process is None or self._cluster.truth.admin_port_blocked:
            raise Unreachable("no answer")
        return process

    async def status(self, address: str, job: str, namespace: str) -> ReportedStatus:
        return decode_status(self._reach(address).status() | self._cluster.server.status())

    async def send(self, address: str, job: str, namespace: str, told: ServerInstructions) -> None:
        self._reach(address)
        self._cluster.server.take_instructions(told)


class Oracle:
    """Compares the job's status, as `umbel status` shows it, with the truth. Call `check` once a second."""

    def __init__(self, cluster: EngineCluster) -> None:
        self._cluster = cluster
        self._true_for: dict[str, int] = {}

    def _lasts(self, name: str, fact: object, seconds: int = NOTICE_SECONDS) -> bool:
        """Whether the fact has been true for so long that the status has to know of it."""
        self._true_for[name] = self._true_for.get(name, 0) + 1 if fact else 0
        return self._true_for[name] > seconds

    def check(self, job: Object) -> None:
        screen = "\n".join(job_screen.lines(job, now=Clock.time()))
        truth = self._cluster.truth
        for timeout in re.findall(r"not finish in (\d+) s", screen):
            assert int(timeout) in truth.missed_timeouts, screen
        assert truth.missed_timeouts or "timeoutSeconds" not in screen, screen
        if job_state(job) == "Complete":
            self._check_end(screen)
        elif job_state(job) != "Failed":
            self._check_server(job, screen)
            self._check_silos(job, screen)

    def _check_end(self, screen: str) -> None:
        cohorts = self._cluster.truth.cohorts
        incomplete = sum(silos != set(self._cluster.silos) for silos in cohorts)
        if "may lack the last rounds" in screen:  # only the exit code is known
            assert "warning" in screen or not incomplete, screen
        elif incomplete:
            assert re.search(rf"warning  {incomplete} of {len(cohorts)} rounds? lacked a silo", screen), screen
        else:
            assert "warning" not in screen, screen

    def _check_server(self, job: Object, screen: str) -> None:
        server = self._cluster.server
        is_blocked = self._cluster.truth.admin_port_blocked
        state = job_state(job)
        has_started = server and (server.instructions or Clock.time() > server.started + 20)
        assert not self._lasts("called starting", has_started and "process is starting" in screen), screen
        if self._lasts("blocked", server and is_blocked and not job["spec"].get("suspend"), 45):
            assert state == "ServerNotAnswering", screen
        assert not self._lasts("called silent", state == "ServerNotAnswering" and not (server and is_blocked)), screen
        assert not self._lasts("called training", state == "Training" and not server), screen
        assert not self._lasts("suspension", (state == "Suspended") != bool(job["spec"].get("suspend"))), screen
        advises_on_image = "image" in job_screen.choose_advice(job)
        assert not self._lasts("image", advises_on_image != self._cluster.cannot_pull), screen

    def _check_silos(self, job: Object, screen: str) -> None:
        server = self._cluster.server
        truth = self._cluster.truth
        is_seen = server is not None and not truth.admin_port_blocked
        for row in job.get("status", {}).get("silos", {}).get("rows", ()):
            silo = row["name"]
            is_wrong = is_seen and (row["state"] == "Connected") != (silo in server.connected)
            is_dead = is_seen and silo in truth.cut and any(silo in silos for silos in truth.cohorts)
            assert not self._lasts(silo, is_wrong or (is_dead and row["state"] == "Starting")), screen
        blames_silos = "silos that are not connected" in screen or "has lost its connection" in screen
        assert not self._lasts("blame", is_seen and blames_silos and not truth.cut), screen
