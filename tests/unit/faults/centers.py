"""HPC centers on the virtual clock: the real coordinator, with queues, time limits, preemptions and pauses.

The world also plays the agents and the operator, whose reports and wake-ups are late by up to `Cluster.lag`.
`benchmarks/queues.py` prints what the queues cost.
"""

import math
import random
from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
from unit.faults.faults import Faults
from unit.faults.members import STEPS
from unit.faults.server import Message, SimulatedServer, Upload
from unit.faults.world import World

from umbel.job import FederatedJob
from umbel.rounds import actions as do
from umbel.rounds import events as ev


@dataclass(frozen=True)
class Cluster:
    """One center. Times are seconds, and ``queue`` and ``between_preemptions`` are means of exponential waits."""

    trains: float
    limit: float = math.inf
    queue: float = 0.0
    between_preemptions: float = math.inf
    kills: float = 0.0  # the share of the preemptions that give no notice
    pause_after: float | None = None
    loads: float = 5.0
    evaluates: float = 5.0
    lag: float = 5.0


@dataclass
class Work:
    round: int
    evaluation: bool
    began_at: float


class Center:
    """A client that its agent submits again whenever its allocation has ended. A new process has lost all work."""

    def __init__(self, name: str, world: Centers, cluster: Cluster, rng: random.Random) -> None:
        self.name = name
        self.examples = rng.randint(20, 500)
        self.session: int | None = None
        self.is_paused = False
        self.allocations = 0
        self.pauses = 0
        self.trained_seconds = 0.0
        self._billed_seconds = 0.0
        self._started_at: float | None = None
        self._world = world
        self._cluster = cluster
        self._rng = rng
        self._queue_waits = random.Random(rng.random())  # the same waits, whatever the server does
        self._values = np.random.default_rng(rng.getrandbits(32))
        self._epoch = 0
        self._has_joined = False
        self._task: do.SendTask | None = None
        self._work: Work | None = None
        self._tasks = 0

    @property
    def billed_seconds(self) -> float:
        return self._billed_seconds + (0.0 if self._started_at is None else self._world.now - self._started_at)

    def _later(self, seconds: float, what: Callable[[], object]) -> None:
        """Does something later, unless the allocation has ended by then."""
        allocation = self.allocations
        if math.isfinite(seconds):
            self._world.later(seconds, lambda: what() if self._started_at and self.allocations == allocation else None)

    # ---- allocations

    def connect(self) -> None:
        """Submits the client. The world calls this once."""
        self.is_paused = False
        cluster = self._cluster
        wait = self._queue_waits.expovariate(1 / cluster.queue) if cluster.queue else 0.0
        lag = self._rng.uniform(0.0, cluster.lag)
        self._world.later(lag, lambda: self._world.report(self.name, "requeuing"))
        self._world.later(lag + 1.0, lambda: self._world.report(self.name, "queued"))
        self._world.later(lag + 2.0 + wait, self._start)

    def _start(self) -> None:
        cluster = self._cluster
        self.allocations += 1
        self._started_at = self._world.now
        self._has_joined = False
        self._later(self._rng.uniform(0.0, cluster.lag), lambda: self._world.report(self.name, "running"))
        self._later(cluster.loads, self._join)
        self._later(cluster.limit, self._terminate)
        if math.isfinite(cluster.between_preemptions):
            is_killed = self._rng.random() < cluster.kills
            self._later(
                self._rng.expovariate(1 / cluster.between_preemptions), self._end if is_killed else self._terminate
            )

    def _terminate(self) -> None:
        session = self.session
        if session is not None:
            self._world.reach(lambda server: server.feed(ev.Leaving(self.name, session, requeues=True)))
        self._wrap_up()
        self._later(1.0, self._end)

    def _end(self, *, pauses: bool = False) -> None:
        session = self.session
        self._billed_seconds = self.billed_seconds
        self._started_at = self.session = self._task = self._work = None
        if session is not None:
            self._world.reach(lambda server: server.feed(ev.Left(self.name, session)))
        self.is_paused = pauses
        self.pauses += pauses
        if not pauses:
            self.connect()

    # ---- the session

    def _join(self) -> None:
        number = self._world.next_session()

        def join(server: SimulatedServer) -> int:
            self.session, self._epoch = number, server.engine.epoch
            server.feed(ev.Joined(self.name, number, self.examples, self._has_joined))
            return number

        if self.session is None and self._world.reach(join) is None:
            return self.lost()
        self._has_joined = True
        self._pause_later()

    def lost(self) -> None:
        self.session = self._task = None
        self._later(self._rng.uniform(0.5, 12.0), self._join)

    def _pause_later(self) -> None:
        tasks = self._tasks

        def ask() -> None:
            session = self.session
            if self._tasks == tasks and self._task is None and session is not None:
                self._world.reach(lambda server: server.feed(ev.PauseAsked(self.name, session)))

        if self._cluster.pause_after is not None:
            self._later(self._cluster.pause_after, ask)

    def receive(self, message: Message) -> None:
        match message:
            case do.SendTask():
                self._begin(message)
            case do.SendWrapUp():
                self._wrap_up()
            case do.SendCancel():
                self._task = None
            case do.EndSession() if message.reason == "PAUSED":
                self._end(pauses=True)

    # ---- tasks

    def _begin(self, task: do.SendTask) -> None:
        self._task = task
        self._tasks += 1
        if self._work is None or (self._work.round, self._work.evaluation) != (task.round, task.evaluation):
            self._work = Work(task.round, task.evaluation, self._world.now)
        seconds = self._cluster.evaluates if task.evaluation else self._cluster.trains
        self._later(max(0.0, self._work.began_at + seconds - self._world.now), lambda: self._answer(task, STEPS))

    def _wrap_up(self) -> None:
        task, work = self._task, self._work
        if task is not None and work is not None and not task.evaluation and self._world.accepts_partial:
            steps = min(STEPS, int(STEPS * (self._world.now - work.began_at) / self._cluster.trains))
            if steps:
                self._answer(task, steps)

    def _answer(self, task: do.SendTask, steps: int) -> None:
        if self._task is not task:
            return
        self._task = None
        token = (self.name, self._epoch, task.round, task.attempt)
        if task.evaluation:
            event = ev.EvaluationArrived(*token, self.examples, {"loss": 1.0})
            self._world.reach(lambda server: server.put_evaluation(event))
        else:
            self.trained_seconds += self._cluster.trains * steps / STEPS
            upload = Upload(*token, steps, STEPS, self._world.draw_update(self._values), 1.0)
            self._world.reach(lambda server: server.put_update(upload))
        self._pause_later()


class Centers(World):
    """A job whose silos are `Center`s, in the order of their names."""

    def __init__(self, job: FederatedJob, clusters: list[Cluster], seed: int, faults: Faults | None = None) -> None:
        self.accepts_partial = job.spec.rounds.partial_updates != "Refuse"
        self._clusters = dict(zip(sorted(silo.name for silo in job.spec.silos), clusters, strict=True))
        self._reports: dict[str, str] = {}
        super().__init__(job, seed, faults or Faults())

    def _new_member(self, name: str, rng: random.Random) -> Center:
        return Center(name, self, self._clusters[name], rng)

    @property
    def centers(self) -> list[Center]:
        return list(self._members.values())

    @property
    def history(self) -> list[dict]:
        return self._disk.history

    @property
    def snapshot(self) -> dict:
        return self._server.engine.snapshot()

    def draw_update(self, generator: np.random.Generator) -> np.ndarray:
        update = self._setting.up.empty()
        for region in self._setting.up.regions:
            region.of(update)[...] = generator.integers(-3, 4, region.count)
        return update

    # ---- the agents and the operator

    def report(self, silo: str, state: str) -> None:
        self._reports[silo] = state
        self._send_reports()

    def _send_reports(self) -> None:
        def silos_in(state: str) -> frozenset[str]:
            return frozenset(silo for silo, reported in self._reports.items() if reported == state)

        self.reach(lambda server: server.feed(ev.RequeuingChanged(silos_in("requeuing"))))
        self.reach(lambda server: server.feed(ev.QueuedChanged(silos_in("queued"))))

    def _list_members(self) -> None:
        super()._list_members()
        self._send_reports()

    def _follow_up(self, server: SimulatedServer) -> None:
        super()._follow_up(server)
        for center in self.centers:
            if center.is_paused and center.name not in server.engine.list_paused_without_work():
                center.connect()
