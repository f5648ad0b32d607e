"""The part of the engine's state that survives a restart: facts about committed rounds, and counters.

No silo's name is in it. `SavedState.to_json` is the format on disk.
"""

import copy
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from umbel.rounds.absences import Absences
from umbel.rounds.actions import RoundOutcomes
from umbel.rounds.early_stopping import EarlyStopping
from umbel.rounds.example_counts import SavedExamples
from umbel.rounds.initial_evaluation import InitialEvaluation
from umbel.rounds.missed_rounds import MissedRounds
from umbel.rounds.pace import RoundPace
from umbel.rounds.return_rate import ReturnRate
from umbel.rounds.silo_set import SiloSet
from umbel.rounds.warnings import UpdateCounts
from umbel.status.decoder import find_end_warnings


@dataclass(slots=True)
class SavedState:
    """The part of the engine's state that is written to disk."""

    committed: int = 0  # number of committed rounds, which is also the version of the model
    committed_attempt: int = 1  # the attempt that committed the last round
    evaluated: int = -1  # the newest version whose evaluation was released; 0 is the initial model
    awaiting: bool = False  # the last committed round is not released yet
    attempt: int = 0  # the last attempt at the next round; 0: there was none
    abandoned: int = 0  # attempts in a row that count towards maxConsecutiveAbandoned
    active_seconds: float = 0.0
    planned_steps: int = 0  # the sum over ``planned_updates`` committed updates
    planned_updates: int = 0
    trainings: int = 0  # with ``evaluations``: the attempts that were charged to the privacy budget
    evaluations: int = 0
    unchanged: int = 0  # committed rounds whose updates did not change the model
    some_ended: int = 0  # committed rounds without the silos whose scripts had ended
    resumed: bool = False  # an update has come from a script that had resumed from a checkpoint
    lost_rounds: int = 0  # the most that a script has named; see `UpdateArrived`
    closing_asked: bool = False  # a script has sent an update after its loop
    closing_round: int = 0  # the one whose updates are such; it may still await its commit
    restored_round: int = 0  # the earlier one whose model those updates are; 0 if there is none
    closed_unchanged: bool = False  # the closing round has not changed the model
    late_report: bool = False  # a script has called `report` after its loop, without a closing round
    cut_short: bool = False  # the job's end has ended the loop of a script
    unreported: tuple[str, ...] = ()  # the metrics of model.keep and stopWhen that all evaluations so far have lacked
    withheld: dict[str, str] = field(default_factory=dict)  # `Evaluated.withheld` of all evaluations so far
    lost_in_noise: tuple[str, ...] = ()  # the metrics of the last evaluation, if the noise has left none with a value
    clipped: tuple[str, ...] = ()  # `Evaluated.clipped` of all evaluations so far
    unevaluated_silos: int = 0  # those that an evaluation job's results lack
    queued_test_silos: int = 0  # those that the latest evaluation lacks because they were queued
    without_best: int = 0  # silos whose closing updates did not have the best weights
    script_rounds: int = 0  # of the script's loop on the sample; 0 if unknown
    inherited: int = 0  # rounds of the job that this one continues
    ending: tuple[str, ...] = ()  # the reason and the message of Complete, which waits for the ends of the scripts
    joined: set[str] = field(default_factory=set)  # digests of the silos that `umbel.rounds.away_silos` waits for
    partial_work: UpdateCounts = field(default_factory=UpdateCounts)
    attendance: MissedRounds = field(default_factory=MissedRounds)
    absences: Absences = field(default_factory=Absences)
    pace: RoundPace = field(default_factory=RoundPace)
    returns: ReturnRate = field(default_factory=ReturnRate)
    stopping: EarlyStopping = field(default_factory=EarlyStopping)
    initial: InitialEvaluation | None = None
    examples: SavedExamples = field(default_factory=SavedExamples)
    references: dict[str, SiloSet] = field(default_factory=dict)  # by metric: the largest set that has reported it
    edits: dict[str, tuple[float, float]] = field(default_factory=dict)  # name: (in the manifest, edited)
    outcome: str = ""
    reason: str = ""
    message: str = ""
    end_warnings: tuple[str, ...] = ()  # the codes of the warnings in the message of Complete, or of ``ending``

    @property
    def mean_planned_steps(self) -> float:
        return self.planned_steps / self.planned_updates if self.planned_updates else 0.0

    @property
    def is_closed(self) -> bool:
        """Whether the scripts' closing round is committed; see `umbel.rounds.scripts`."""
        return 0 < self.closing_round <= self.committed

    def edited(self, name: str, manifest: float) -> float:
        """Returns the value of a field that may have been edited while the job ran.

        An edit applies as long as the manifest still has the value that was edited. If a server restarts with a newer
        manifest, the manifest's value applies.

        Args:
            manifest: The field's value in the manifest.
        """
        before, after = self.edits.get(name, (manifest, manifest))
        return after if before == manifest else manifest

    def commit(self, attempt: int, planned: Sequence[int], outcomes: RoundOutcomes) -> None:
        self.committed += 1
        self.committed_attempt = attempt
        self.attempt = 0
        self.awaiting = True
        self.abandoned = 0
        self.planned_steps += sum(planned)
        self.planned_updates += len(planned)
        self.returns.observe(outcomes)
        self.partial_work.observe(outcomes)
        if self.absences.closing_lacks_silo is not None:  # the round has asked every silo
            self.attendance.note_commit(outcomes, self.absences.closing_expected)
            self.absences.note_commit(outcomes.timed_out)

    def after_commit(self, attempt: int, planned: Sequence[int], outcomes: RoundOutcomes) -> SavedState:
        """Returns a copy in which the round is committed."""
        later = copy.deepcopy(self)
        later.commit(attempt, planned, outcomes)
        return later

    def reopen(self) -> None:
        """Removes the job's end. The limits that may have ended it count from zero again."""
        self.outcome = ""
        self.reason = ""
        self.message = ""
        self.abandoned = 0
        self.active_seconds = 0.0
        self.pace.queue_seconds = 0.0
        self.ending = ()
        self.end_warnings = ()
        self.cut_short = False
        self.stopping.stale = 0
        self.stopping.far = 0
        self.partial_work = UpdateCounts(self.partial_work.updates, self.partial_work.partial)

    def to_json(self) -> dict[str, Any]:
        plain = {name: getattr(self, name) for name in _PLAIN}
        return plain | {
            **({"charged": [self.trainings, self.evaluations]} if self.trainings or self.evaluations else {}),
            **({"unchanged": self.unchanged} if self.unchanged else {}),
            **({"some_ended": self.some_ended} if self.some_ended else {}),
            **({"resumed": True} if self.resumed else {}),
            **({"lost_rounds": self.lost_rounds} if self.lost_rounds else {}),
            **({"closing_round": self.closing_round} if self.closing_asked else {}),
            **({"restored_round": self.restored_round} if self.restored_round else {}),
            **({"closed_unchanged": True} if self.closed_unchanged else {}),
            **({"late_report": True} if self.late_report else {}),
            **({"cut_short": True} if self.cut_short else {}),
            **({"unreported": list(self.unreported)} if self.unreported else {}),
            **({"withheld": dict(self.withheld)} if self.withheld else {}),
            **({"lost_in_noise": list(self.lost_in_noise)} if self.lost_in_noise else {}),
            **({"clipped": list(self.clipped)} if self.clipped else {}),
            **({"unevaluated_silos": self.unevaluated_silos} if self.unevaluated_silos else {}),
            **({"queued_test_silos": self.queued_test_silos} if self.queued_test_silos else {}),
            **({"without_best": self.without_best} if self.without_best else {}),
            **({"script_rounds": self.script_rounds} if self.script_rounds else {}),
            **({"inherited": self.inherited} if self.inherited else {}),
            **({"ending": list(self.ending)} if self.ending else {}),
            **({"end_warnings": list(self.end_warnings)} if self.outcome or self.ending else {}),
            **({"joined": sorted(self.joined)} if self.joined else {}),
            **({"initial": asdict(self.initial)} if self.initial else {}),
            "partial_work": asdict(self.partial_work),
            "attendance": asdict(self.attendance),
            "absences": asdict(self.absences),
            "round_seconds": list(self.pace.durations),
            **({"queue_seconds": self.pace.queue_seconds} if self.pace.queue_seconds else {}),
            "returns": self.returns.to_json(),
            **({"data_sizes": list(self.examples)} if self.examples.size else {}),
            "stopping": self.stopping.to_json(),
            "references": {name: [silo_set.digest, silo_set.size] for name, silo_set in self.references.items()},
            "edits": {name: list(pair) for name, pair in self.edits.items()},
        }

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> SavedState:
        trainings, evaluations = data.get("charged", (0, 0))
        return cls(
            **{name: data[name] for name in _PLAIN},
            trainings=trainings,
            evaluations=evaluations,
            unchanged=data.get("unchanged", 0),
            some_ended=data.get("some_ended", 0),
            resumed=data.get("resumed", False),
            lost_rounds=data.get("lost_rounds", 0),
            closing_asked="closing_round" in data,
            closing_round=data.get("closing_round", 0),
            restored_round=data.get("restored_round", 0),
            closed_unchanged=data.get("closed_unchanged", False),
            late_report=data.get("late_report", False),
            cut_short=data.get("cut_short", False),
            unreported=tuple(data.get("unreported", ())),
            withheld=dict(data.get("withheld", {})),
            lost_in_noise=tuple(data.get("lost_in_noise", ())),
            clipped=tuple(data.get("clipped", ())),
            unevaluated_silos=data.get("unevaluated_silos", 0),
            queued_test_silos=data.get("queued_test_silos", 0),
            without_best=data.get("without_best", 0),
            script_rounds=data.get("script_rounds", 0),
            inherited=data.get("inherited", 0),
            ending=tuple(data.get("ending", ())),
            end_warnings=_read_end_warnings(data),
            joined=set(data.get("joined", ())),
            partial_work=UpdateCounts(**data.get("partial_work", {})),
            attendance=MissedRounds(**data.get("attendance", {})),
            absences=Absences(**data.get("absences", {})),
            pace=RoundPace(list(data.get("round_seconds", ())), data.get("queue_seconds", 0.0)),
            returns=ReturnRate.from_json(data["returns"]),
            stopping=EarlyStopping.from_json(data["stopping"]),
            initial=InitialEvaluation(**data["initial"]) if "initial" in data else None,
            examples=SavedExamples(*data.get("data_sizes", ())),
            references={name: SiloSet(*pair) for name, pair in data.get("references", {}).items()},
            edits={name: (pair[0], pair[1]) for name, pair in data["edits"].items()},
        )


def _read_end_warnings(data: Mapping[str, Any]) -> tuple[str, ...]:
    if "end_warnings" in data:
        return tuple(data["end_warnings"])
    return find_end_warnings(data["message"] or " ".join(data.get("ending", ())))


_PLAIN = (
    "committed",
    "committed_attempt",
    "evaluated",
    "awaiting",
    "attempt",
    "abandoned",
    "active_seconds",
    "planned_steps",
    "planned_updates",
    "outcome",
    "reason",
    "message",
)
