"""Drives a round engine in tests: with virtual time, and with one method for each thing that members and server do."""

import json
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from manifests import job_manifest, silo_entries

from umbel.job import FederatedJob, parse, resolve
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds.engine import Engine
from umbel.rounds.members.membership import Membership


class Steps(NamedTuple):
    done: int
    planned: int  # 0 if unknown


ALL_STEPS = Steps(done=5, planned=5)


def job(silos: int = 4, **spec: Any) -> FederatedJob:
    """Returns a job with the silos s0 … s3, the quorum 3 and two rounds of 100 s. ``spec``: other fields."""
    base: dict[str, Any] = {
        "app": {"client": "demo.client:app"},
        "rounds": {"total": 2, "timeoutSeconds": 100, "quorum": 3, **spec.pop("rounds", {})},
        "silos": silo_entries((f"s{i}" for i in range(silos)), "d"),
        "preflight": False,
        **spec,
    }
    manifest = job_manifest("demo", base)
    return resolve(parse(manifest))


class Play:
    """``done``: every action so far. A member has 10 examples by default."""

    def __init__(
        self,
        the_job: FederatedJob | None = None,
        *,
        snapshot: Mapping[str, Any] | None = None,
        epoch: int = 1,
        members: frozenset[str] | Membership | str | None = "manifest",
        now: float = 1000.0,
        masked: bool = False,
    ) -> None:
        self.job = the_job or job()
        self.now = now
        self.epoch = epoch
        known = frozenset(s.name for s in self.job.spec.silos) if isinstance(members, str) else members
        kept = json.loads(json.dumps(snapshot)) if snapshot is not None else None
        self.engine = Engine(self.job, epoch=epoch, snapshot=kept, members=known, now=now, masked=masked)
        self.done: list[do.Action] = []
        self.sessions: dict[str, int] = {}
        self._next_session = 1
        self.tell(ev.Tick())

    def tell(self, event: ev.Event) -> list[do.Action]:
        actions = self.engine.handle(event, self.now)
        self.done += actions
        return actions

    def wait(self, seconds: float) -> list[do.Action]:
        """Let time pass. The engine gets a Tick whenever it has asked for one."""
        until, seen = self.now + seconds, len(self.done)
        while (wake := self.engine.wake_at) is not None and wake <= until:
            self.now = max(self.now, wake)
            self.tell(ev.Tick())
        self.now = until
        self.tell(ev.Tick())
        return self.done[seen:]

    # ---- members

    def join(self, *silos: str, examples: int = 10) -> list[do.Action]:
        seen = len(self.done)
        for silo in silos:
            self.sessions[silo] = self._next_session
            self._next_session += 1
            self.tell(ev.Joined(silo, self.sessions[silo], examples))
        return self.done[seen:]

    def join_all(self) -> list[do.Action]:
        return self.join(*(s.name for s in self.job.spec.silos))

    def leave(self, *silos: str) -> list[do.Action]:
        seen = len(self.done)
        for silo in silos:
            self.tell(ev.Left(silo, self.sessions[silo]))
        return self.done[seen:]

    def update(
        self,
        silo: str,
        *,
        round: int | None = None,
        attempt: int | None = None,
        epoch: int | None = None,
        steps: Steps = ALL_STEPS,
        gradients: bool = False,
    ) -> list[do.Action]:
        view = self.engine.view(self.now)
        token = (epoch or self.epoch, round or view.round, attempt or view.attempt)
        return self.tell(ev.UpdateArrived(silo, *token, *steps, gradients, norm=1.0, scalars={}))

    def updates(self, *silos: str) -> list[do.Action]:
        seen = len(self.done)
        for silo in silos:
            self.update(silo)
        return self.done[seen:]

    def decline(self, silo: str, *, evaluation: bool = False, reason: str = "DECLINE_ERROR") -> list[do.Action]:
        view = self.engine.view(self.now)
        return self.tell(ev.Declined(silo, view.round, view.attempt, evaluation, reason))

    def declare(self, silo: str, examples: int = 10) -> list[do.Action]:
        return self.tell(ev.Declared(silo, self.sessions[silo], examples))

    def spoil(self, silo: str, reason: str) -> list[do.Action]:
        view = self.engine.view(self.now)
        return self.tell(ev.UpdateSpoiled(silo, view.round, view.attempt, reason))

    def evaluate(self, *silos: str) -> list[do.Action]:
        seen, view = len(self.done), self.engine.view(self.now)
        for silo in silos:
            self.tell(ev.EvaluationArrived(silo, self.epoch, view.round, view.attempt, examples=5, metrics={}))
        return self.done[seen:]

    # ---- answers to actions

    def committed(self) -> list[do.Action]:
        view = self.engine.view(self.now)
        return self.tell(ev.Committed(view.round, view.attempt))

    def commit_failed(self, reason: str) -> list[do.Action]:
        view = self.engine.view(self.now)
        return self.tell(ev.CommitFailed(view.round, view.attempt, reason))

    def evaluated(self, infinite: Collection[str] = (), **metrics: float) -> list[do.Action]:
        return self.tell(ev.Evaluated(self.engine.view(self.now).round, metrics, frozenset(infinite)))

    def whole_round(self, infinite: Collection[str] = (), **metrics: float) -> list[do.Action]:
        """Complete the open round and its evaluation, with answers of all invited members."""
        seen = len(self.done)
        opened = last(self.done, do.OpenRound)
        self.updates(*opened.cohort)
        self.committed()
        if self.phase == "Evaluating":
            self.evaluate(*last(self.done, do.OpenEvaluation).cohort)
            self.evaluated(infinite, **metrics)
        return self.done[seen:]

    # ---- the engine's state

    @property
    def phase(self) -> str:
        return self.engine.view(self.now).phase

    @property
    def reason(self) -> str:
        return self.engine.view(self.now).reason

    def restart(self, snapshot: Mapping[str, Any] | None = None, the_job: FederatedJob | None = None) -> Play:
        """Restart the server process from a snapshot, by default from the current one."""
        kept = self.engine.snapshot() if snapshot is None else snapshot
        return Play(the_job or self.job, snapshot=kept, epoch=self.epoch + 1, now=self.now + 5)


def make_outcomes(*, invited: int, **counts: Any) -> do.RoundOutcomes:
    """Returns the outcomes of an attempt. Counts that are left out are 0."""
    zeros = {"full": 0, "partial": 0, "declined": 0, "rejected": {}, "timed_out": 0, "lost": 0}
    return do.RoundOutcomes(invited=invited, **(zeros | counts))


def make_full_update(silo: str, *, round: int) -> ev.UpdateArrived:
    """Returns an update for the first attempt at a round, in the server's first epoch."""
    return ev.UpdateArrived(
        silo, epoch=1, round=round, attempt=1, steps_done=5, steps_planned=5, gradients=False, norm=1.0, scalars={}
    )


def of[A](actions: list[do.Action], kind: type[A]) -> list[A]:
    return [action for action in actions if isinstance(action, kind)]


def only[A](actions: list[do.Action], kind: type[A]) -> A:
    (found,) = of(actions, kind)
    return found


def last[A](actions: list[do.Action], kind: type[A]) -> A:
    return of(actions, kind)[-1]


def kinds(actions: list[do.Action]) -> list[str]:
    return [type(action).__name__ for action in actions]
