"""The parts of a FederatedJob's status that describe its results: rounds, metrics, gains and the model."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Annotated

from umbel.status.server import COMMITTED
from umbel_operator.api.parts import Doc, StatusPart, Time

HISTORY_ROUNDS = 20

Counts = Mapping[str, int]
Values = Mapping[str, float]


@dataclass(frozen=True, slots=True)
class MetricEntry(StatusPart):
    """Weighted mean of a metric."""

    name: Annotated[str, Doc("Name of the metric.", 63)]
    phase: Annotated[str, Doc("train or evaluate.", 63)]
    value: Annotated[float, Doc("Its value.")]


def metrics_doc(description: str) -> Doc:
    return Doc(description, 34, keys=("name", "phase"))


@dataclass(frozen=True, slots=True)
class MemberCounts(StatusPart):
    """The counts of a round's members."""

    invited: Annotated[int, Doc("Members invited.")] = 0
    full: Annotated[int, Doc("Updates whose training ran to its end.")] = 0
    partial: Annotated[int, Doc("Updates whose training was cut short.")] = 0
    declined: Annotated[int, Doc("Members that declined the task.")] = 0
    timed_out: Annotated[int, Doc("Members that were too late.")] = 0
    lost: Annotated[int, Doc("Members whose connection was lost.")] = 0
    absent: Annotated[int | None, Doc("Silos that every round asks, and that were not there to be invited.")] = None
    rejected: Annotated[Counts | None, Doc("Updates that the server refused, by reason.", 32)] = None


@dataclass(frozen=True, slots=True)
class EvaluationCounts(StatusPart):
    """The silos and examples behind an evaluation."""

    silos: Annotated[int | None, Doc("Silos that have evaluated.")] = None
    missing: Annotated[int | None, Doc("Silos that should have evaluated and did not.")] = None
    examples: Annotated[int | None, Doc("Their examples, if they may be released.")] = None


@dataclass(frozen=True, slots=True)
class HistoryEntry(StatusPart):
    """One attempt of one round."""

    round: Annotated[int, Doc("Its number.")]
    attempt: Annotated[int, Doc("The number of the attempt.")]
    outcome: Annotated[str, Doc("Committed, or what became of it.", 63)]
    reason: Annotated[str, Doc("Why it was not committed.", 1024)] = ""
    excused: Annotated[
        bool, Doc("It does not count toward maxConsecutiveAbandoned, as when silos were queued again.")
    ] = False
    restored_round: Annotated[int | None, Doc("The round whose model this closing round has brought back.")] = None
    started: Annotated[Time, Doc("When it was opened.")] = ""
    seconds: Annotated[Values, Doc("How long each phase took.", 16)] = field(default_factory=dict)
    members: Annotated[MemberCounts, Doc("How many members were invited, and what came of it.")] = MemberCounts()
    examples: Annotated[int | None, Doc("Examples behind the round, if they may be released.")] = None
    evaluation: Annotated[EvaluationCounts, Doc("What the metrics of the evaluation were measured on.")] = (
        EvaluationCounts()
    )
    update_norm: Annotated[float | None, Doc("Norm of the change of the model, if it may be released.")] = None
    metrics: Annotated[tuple[MetricEntry, ...], metrics_doc("The round's metrics, if they may be released.")] = ()
    noise: Annotated[Values, Doc("The standard deviation of the noise in a metric, by its name.", 34)] = field(
        default_factory=dict
    )
    withheld: Annotated[Counts, Doc("Values not released, by reason.", 32)] = field(default_factory=dict)
    clipped: Annotated[Counts, Doc("Values beyond their declared range, by metric.", 32)] = field(default_factory=dict)
    bytes_up: Annotated[int, Doc("Bytes from the silos.")] = 0
    bytes_down: Annotated[int, Doc("Bytes to the silos.")] = 0

    @property
    def committed(self) -> bool:
        return self.outcome == COMMITTED


@dataclass(frozen=True, slots=True)
class Gain(StatusPart):
    """One metric of the last model, against one baseline."""

    baseline: Annotated[str, Doc("Alone, BestAlone or Initial.", 16)]
    metric: Annotated[str, Doc("The metric's name.", 128)]
    silos: Annotated[int, Doc("How many silos were compared.")]
    difference: Annotated[
        float | None, Doc("The last model's value less the baseline's, as a mean over these silos.")
    ] = None
    low: Annotated[float | None, Doc("The lower end of its 95 % interval.")] = None
    high: Annotated[float | None, Doc("The upper end of its 95 % interval.")] = None
    better: Annotated[int | None, Doc("In how many silos the last model is better, if the metric has a direction.")] = (
        None
    )
    direction: Annotated[str, Doc("Which values of the metric are better, Higher or Lower, if that is known.", 16)] = ""
    reason: Annotated[str, Doc("Why there is no comparison.", 256)] = ""


@dataclass(frozen=True, slots=True)
class CurvePoint(StatusPart):
    """One round."""

    round: Annotated[int, Doc("Its number.")]
    train: Annotated[Values, Doc("The values of its training, by name.", 32)] = field(default_factory=dict)
    evaluate: Annotated[Values, Doc("The values of its evaluation, by name.", 32)] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ModelLocation(StatusPart):
    """A model on the job's volume."""

    round: Annotated[int, Doc("The round that it came from.")] = 0
    digest: Annotated[str, Doc("Its digest, as sha256:<hex digits>.", 128)] = ""
    path: Annotated[str, Doc("Its file on the volume.", 1024)] = ""


@dataclass(frozen=True, slots=True)
class BestModelStatus(ModelLocation):
    """The model that spec.model.keep has kept."""

    metric: Annotated[
        str, Doc("The metric by which it is the best. Its value is absent if its round does not show it.", 63)
    ] = ""
    value: Annotated[float | None, Doc("The value of that metric.")] = None


@dataclass(frozen=True, slots=True)
class ModelStatus(ModelLocation):
    """The newest released model."""

    volume: Annotated[str, Doc("PersistentVolumeClaim that holds it.", 253)] = ""
    best: Annotated[
        BestModelStatus | None, Doc("The model that evaluated best so far, where spec.model.keep asks for it.")
    ] = None
    uri: Annotated[str, Doc("Where it was copied to.", 1024)] = ""
