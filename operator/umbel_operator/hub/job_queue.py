"""The queue of the jobs that compete for silos: what each asks for, and its position. `planning.turns` moves them."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Literal

CLIENT_SLOT = "place"  # one of the site's maxClients
ANYTHING = "*"  # something that every client uses, such as memory

STALL_SECONDS = 300.0  # how long an admitted job may stay below its quorum while another one waits for it
DEADLOCK_SECONDS = 30.0  # how long jobs wait for each other before one yields; a queue with room admits a pod sooner

# Asking: its silos have not answered yet. Waiting: none of its clients runs. Blocked: only those clients are started
# that wait for room. Trying: all are started, and no round opens. Admitted: it may train.
Stage = Literal["Asking", "Waiting", "Blocked", "Trying", "Admitted"]
Needs = Mapping[str, frozenset[str]]  # by silo


@dataclass(frozen=True, slots=True)
class Request:
    """What a job asks of its silos, and how far its clients have come."""

    uid: str
    rank: tuple[float, str, str]  # time of creation, namespace, name
    needs: Needs  # has an entry for each of its silos
    limits: Mapping[str, int] = field(default_factory=dict)  # the maxClients of the silos that have one
    lacks: Needs = field(default_factory=dict)  # the resources for which unscheduled clients wait
    unclear: frozenset[str] = frozenset()  # silos that do not know the state of their client now
    starting: frozenset[str] = frozenset()  # silos that have not scheduled their client yet
    asking: bool = False  # its silos have not answered yet
    admitted: bool = False  # the job's status says so
    begun: bool = False  # it has committed a round
    trains: bool = False  # it has its quorum, and its open round needs no queued silo
    queued: bool = False  # it waits only for the queues of its sites
    loading: bool = False  # enough clients run, or are being started
    lacks_members: bool = False  # too few silos take part to make its quorum
    patience: float = 0.0  # how long its server waits for a silo that is absent
    # Both are empty unless the job is below its quorum and queued in a Kubernetes silo.
    gated: frozenset[str] = frozenset()  # the Kubernetes silos in which its client is queued
    running: frozenset[str] = frozenset()  # the Kubernetes silos in which its client runs
    in_slurm_queue: frozenset[str] = frozenset()  # silos where its client is queued in Slurm, and takes no client slot
    pausing: frozenset[str] = frozenset()  # silos in which a pause frees room that another job could take
    paused: frozenset[str] = frozenset()  # those of them whose client is paused, or is being woken


@dataclass(frozen=True)
class Turn:
    """A job's position in the queue. Times are Unix times."""

    request: Request
    stage: Stage
    since: float | None = None  # when it began to try or, once admitted, last stopped training; None while it trains
    lacked: Needs = field(default_factory=dict)  # all that its clients have lacked since it last trained
    busy: frozenset[str] = frozenset()  # the silos for which it waits
    stepped_back: float | None = None  # when it last let other jobs go first
    yielded_to: frozenset[str] = frozenset()  # the uids of those jobs
    deadlocked_since: float | None = None  # since when it is the youngest job in a cycle; kept while it yields
    stall_seconds: float = STALL_SECONDS  # how long it may stay below its quorum
    until: float | None = None  # when time alone may change something

    @property
    def rank(self) -> tuple[bool, float, str, str]:
        """The job with the lowest rank goes first. A job that cannot reach its quorum goes after all that can."""
        created, namespace, name = self.request.rank
        return self.request.lacks_members, created if self.stepped_back is None else self.stepped_back, namespace, name

    @cached_property
    def competes(self) -> bool:
        """Whether the job needs anything that may be scarce. Most jobs without devices do not."""
        return bool(self.lacked or self.request.gated or self.request.pausing) or any(self.request.needs.values())

    def runs_in(self, silo: str) -> bool:
        """Whether the job's client is to run in this silo."""
        if self.stage == "Blocked":
            return silo in self.busy
        if self.stage == "Waiting":  # a place in Slurm's queue may have taken days to earn, and blocks no other job
            return bool(self.yielded_to) and silo in self.request.in_slurm_queue
        return self.stage in ("Trying", "Admitted") and silo in self.request.needs


@dataclass(frozen=True, slots=True)
class JobQueue:
    """The ``turns`` of all jobs by their uids, and when a client was last told to leave each silo."""

    turns: Mapping[str, Turn] = field(default_factory=dict)
    vacated: Mapping[str, float] = field(default_factory=dict)

    def others(self, turn: Turn) -> Iterator[Turn]:
        return (other for uid, other in self.turns.items() if uid != turn.request.uid)
