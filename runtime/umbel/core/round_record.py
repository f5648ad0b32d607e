"""The record of one round, with sums and means of all members.

It is filled while the round runs. Nothing of it leaves the server before the round is released.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from umbel.aggregation.release import ReleasedMetrics
from umbel.rounds.actions import RoundOutcomes

PHASES = ("gather", "train", "close", "checkpoint", "evaluate", "release")
INITIAL_FILE = "initial.jsonl"  # beside history.jsonl, for the record of spec.evaluation.initial
BY_METRIC = ("metrics", "intervals", "baselines", "kinds", "pooled", "omitted")  # the tables in a silo's results


@dataclass
class RoundRecord:
    """The record of one round: its outcome, timings, traffic and released metrics.

    Attributes:
        seconds: The duration of each phase.
        client_seconds: The sum over all updates of the time from the round's opening until the update arrived, without
            queues and pauses. None unless it may be released.
        idle_seconds: In the phases train and evaluate, if they waited for a queue or a pause: for how long the mean
            invited silo did not compute.
        away_seconds: For how long the mean silo was queued or paused during those phases.
        excused: Whether this abandoned attempt does not count towards maxConsecutiveAbandoned.
        withheld: The number of values that were not released, by reason.
        clipped: The number of silos whose value was outside the declared range, by phase and metric.
        best: The description of this round's model if it is the best so far.
        bytes_saved: The bytes saved by encoding updates.
        update_error: The rounding error of the accepted updates, relative to their norm. None if nothing was rounded,
            or if it may not be released.
        evaluation: The numbers of ``silos`` and ``examples`` behind ``evaluate``, and of silos that are ``missing``.
        departures: Counts by the kinds in `umbel.aggregation.departures`. Empty unless they may be released.
        by_silo: See `EvaluationSums`.
        external: See `EvaluationSums`.
        restored_round: The round whose model a closing round has restored, or 0.
    """

    round: int
    attempt: int
    started: float  # Unix time at which the attempt was opened
    seconds: dict[str, float] = field(default_factory=lambda: dict.fromkeys(PHASES, 0.0))
    outcome: str = ""
    reason: str = ""
    counts: RoundOutcomes | None = None
    train: dict[str, float] = field(default_factory=dict)
    evaluate: dict[str, float] = field(default_factory=dict)
    examples: int | None = None
    update_norm: float | None = None
    bytes_up: int = 0
    bytes_down: int = 0
    client_seconds: float | None = None
    idle_seconds: dict[str, float] = field(default_factory=dict)
    away_seconds: float = 0.0
    excused: bool = False
    withheld: dict[str, int] = field(default_factory=dict)
    clipped: dict[str, dict[str, int]] = field(default_factory=dict)
    best: dict[str, Any] = field(default_factory=dict)
    bytes_saved: int = 0
    update_error: float | None = None
    evaluation: dict[str, int] = field(default_factory=dict)
    pooled: dict[str, Any] = field(default_factory=dict)  # see `ReleasedMetrics`
    noise: dict[str, float] = field(default_factory=dict)  # see `ReleasedMetrics`
    epsilon: float | None = None  # what the job had spent of its privacy budget at the release
    departures: dict[str, int] = field(default_factory=dict)
    by_silo: dict[str, dict[str, Any]] = field(default_factory=dict)
    external: dict[str, Any] = field(default_factory=dict)
    omitted: dict[str, int] = field(default_factory=dict)  # training silos that are not behind a pooled value
    subgroups: dict[str, Any] = field(default_factory=dict)  # see `umbel.aggregation.subgroup_rows`
    restored_round: int = 0
    closing: str = ""  # empty unless it is a closing round; see `umbel.core.script_metrics`
    kept_metrics: list[str] = field(default_factory=list)  # the names in ``evaluate`` that are from the round before
    held_back: list[str] = field(default_factory=list)  # the evaluated metrics that the gate has left out
    is_initial: bool = False  # the record of spec.evaluation.initial, which is no round of the history; not saved
    mark: float = 0.0  # when the current phase began
    training_seconds: float = 0.0  # the sum for ``client_seconds`` while the round is open; not saved
    broadcast: float = 0.0  # seconds of ``train`` until all tasks were sent; not saved

    def lap(self, phase: str, now: float) -> None:
        """Add the time since the last call to ``phase``."""
        self.seconds[phase] += now - self.mark
        self.mark = now

    def add_client_time(self, now: float) -> None:
        self.training_seconds += now - self.mark

    def forget_values(self) -> None:
        """Remove everything that was computed from the silos' results."""
        self.train = {}
        self.evaluate = {}
        self.examples = None
        self.update_norm = None
        self.clipped = {}
        self.best = {}
        self.client_seconds = None
        self.update_error = None
        self.pooled = {}
        self.noise = {}
        self.departures = {}
        self.by_silo = {}
        self.external = {}
        self.omitted = {}
        self.subgroups = {}
        self.restored_round = 0
        self.closing = ""
        self.kept_metrics = []
        self.held_back = []
        self.evaluation.pop("examples", None)

    def withhold(self, reasons: Mapping[str, int]) -> None:
        for reason, count in reasons.items():
            if count:
                self.withheld[reason] = self.withheld.get(reason, 0) + count

    def set_metrics(self, phase: str, released: ReleasedMetrics) -> None:
        """Stores the released metrics of ``phase``, which is train or evaluate."""
        if phase == "train":
            self.train = released.values
            self.examples = released.examples
            self.client_seconds = None if released.examples is None else self.training_seconds
        else:
            self.evaluate = released.values
            self.pooled = dict(released.pooled)
            self.noise = dict(released.noise)
        if released.clipped:
            self.clipped[phase] = dict(released.clipped)
        self.withhold(released.withheld)

    def to_json(self) -> dict[str, Any]:
        """Returns a copy that does not change with the record."""
        counts = self.counts
        return {
            "round": self.round,
            "attempt": self.attempt,
            "outcome": self.outcome,
            "reason": self.reason,
            **({"excused": True} if self.excused else {}),
            "started": round(self.started, 3),
            "seconds": {phase: round(value, 4) for phase, value in self.seconds.items()},
            **({"idleSeconds": dict(self.idle_seconds)} if self.idle_seconds else {}),
            **({"awaySeconds": round(self.away_seconds, 4)} if self.away_seconds else {}),
            "invited": counts.invited if counts else 0,
            "full": counts.full if counts else 0,
            "partial": counts.partial if counts else 0,
            "declined": counts.declined if counts else 0,
            "rejected": dict(counts.rejected) if counts else {},
            "timedOut": counts.timed_out if counts else 0,
            "lost": counts.lost if counts else 0,
            **({"absent": counts.absent} if counts and counts.absent else {}),
            "train": dict(self.train),
            "evaluate": dict(self.evaluate),
            "evaluation": dict(self.evaluation),
            **({"pooled": dict(self.pooled)} if self.pooled else {}),
            **({"bySilo": dict(self.by_silo)} if self.by_silo else {}),
            **({"external": dict(self.external)} if self.external else {}),
            **({"omitted": dict(self.omitted)} if self.omitted else {}),
            **({"subgroups": dict(self.subgroups)} if self.subgroups else {}),
            **({"noise": dict(self.noise)} if self.noise else {}),
            **({"epsilon": self.epsilon} if self.epsilon is not None else {}),
            **({"departures": dict(self.departures)} if self.departures else {}),
            **({"restoredRound": self.restored_round} if self.restored_round else {}),
            **({"closing": self.closing} if self.closing else {}),
            **({"keptMetrics": list(self.kept_metrics)} if self.kept_metrics else {}),
            **({"heldBack": list(self.held_back)} if self.held_back else {}),
            "examples": self.examples,
            "updateNorm": self.update_norm,
            "bytesUp": self.bytes_up,
            "bytesDown": self.bytes_down,
            "bytesSaved": self.bytes_saved,
            "updateError": None if self.update_error is None else float(f"{self.update_error:.3g}"),
            "clientSeconds": None if self.client_seconds is None else round(self.client_seconds, 3),
            "withheld": dict(self.withheld),
            "clipped": {phase: dict(counts) for phase, counts in self.clipped.items()},
            "best": bool(self.best),
        }

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> RoundRecord:
        """Restores the record of a round that was committed, but not released.

        The fields that are left out here are filled afterwards, by the round's evaluation and its release.
        """
        rejected = dict(data["rejected"])
        answered = (data["full"], data["partial"], data["declined"], rejected)
        counts = RoundOutcomes(data["invited"], *answered, data["timedOut"], data["lost"], absent=data.get("absent", 0))
        return cls(
            round=data["round"],
            attempt=data["attempt"],
            started=data["started"],
            seconds=dict(data["seconds"]),
            outcome=data["outcome"],
            reason=data["reason"],
            excused=data.get("excused", False),
            counts=counts,
            train=dict(data["train"]),
            evaluate=dict(data["evaluate"]),
            examples=data["examples"],
            update_norm=data["updateNorm"],
            bytes_up=data["bytesUp"],
            bytes_down=data["bytesDown"],
            client_seconds=data.get("clientSeconds"),
            idle_seconds=dict(data.get("idleSeconds", {})),
            away_seconds=data.get("awaySeconds", 0.0),
            withheld=dict(data["withheld"]),
            clipped={phase: dict(counts) for phase, counts in data.get("clipped", {}).items()},
            update_error=data.get("updateError"),
            evaluation=dict(data.get("evaluation", {})),
            departures=dict(data.get("departures", {})),
            restored_round=data.get("restoredRound", 0),
            closing=data.get("closing", ""),
        )
