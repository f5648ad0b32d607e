"""The status of a FederatedJob, which the hub writes and the commands read.

The commands of earlier releases read these keys, so add fields with a default, and do not rename or remove any. After a
change, run `make generate`. `stored_status` has the reader.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated, Any

from umbel.status.categories import Category
from umbel.status.reasons import look_up
from umbel.status.silos import SiloRow
from umbel_operator.api.conditions import MESSAGE_CHARACTERS, Condition, HasConditions
from umbel_operator.api.job_results import (
    HISTORY_ROUNDS,
    Counts,
    CurvePoint,
    Gain,
    HistoryEntry,
    MetricEntry,
    ModelStatus,
    metrics_doc,
)
from umbel_operator.api.parts import Doc, StatusPart, Time, keys_of, to_json

FORMAT_VERSION = 1


@dataclass(frozen=True, slots=True)
class Round(StatusPart):
    """The job's progress."""

    number: Annotated[int, Doc("Its number, from 1; 0 before the first.")] = 0
    total: Annotated[
        int | None,
        Doc("The rounds to commit, from spec.rounds.total or a script's loop. Once Complete, those committed."),
    ] = None
    attempt: Annotated[int, Doc("How often it was opened.")] = 0
    progress: Annotated[str, Doc("Committed rounds of the total, as 12/30. A script may end before the total.", 64)] = (
        ""
    )
    deadline: Annotated[
        Time, Doc("When the training of the open round has to end. It stays until the round is released.")
    ] = ""
    expected_end: Annotated[
        Time, Doc("When the job will probably end, by its pace so far. A script may end earlier.")
    ] = ""


NO_ROUND = Round()  # of a job whose silos are not known yet


@dataclass(frozen=True, slots=True)
class ContinuesStatus(StatusPart):
    """The job that this one continues."""

    name: Annotated[str, Doc("Name of that job.", 40)]
    uid: Annotated[str, Doc("UID of that job.", 63)]


@dataclass(frozen=True, slots=True)
class PrivacyStatus(StatusPart):
    """The job's privacy settings, and the budget that it has spent."""

    secure_aggregation: Annotated[str, Doc("The level of secure aggregation.", 63)] = ""
    peers: Annotated[
        str,
        Doc(
            "Pinned: every silo has pinned the keys of the others. Hub: for some, only the hub's CA vouches.",
            choices=("Pinned", "Hub"),
        ),
    ] = ""
    unit: Annotated[str, Doc("What differential privacy protects.", 63)] = ""
    epsilon: Annotated[float | None, Doc("The ε that the job has spent so far.")] = None
    delta: Annotated[float | None, Doc("The δ at which that ε holds.")] = None


@dataclass(frozen=True, slots=True)
class DevicesStatus(StatusPart):
    """The counts of a pool's devices."""

    connected: Annotated[int, Doc("Devices that are connected to the server.")] = 0
    resting: Annotated[int | None, Doc("Devices that have trained, and stay away for spec.pool.restSeconds.")] = None
    next_return: Annotated[Time, Doc("When the first resting device returns.")] = ""
    handover_until: Annotated[Time, Doc("Until when the server of a Complete job serves the final model.")] = ""
    certificate_expiry: Annotated[Time, Doc("When the oldest certificate that the devices use expires.")] = ""


@dataclass(frozen=True, slots=True)
class SiloEntry(StatusPart):
    """One silo."""

    name: Annotated[str, Doc("Name of the silo.", 253)]
    state: Annotated[
        str,
        Doc(
            "ApprovalPending, Denied, Approved, WaitingForTurn, Starting, Connected, Disconnected, Paused, Suspended, "
            "Ended or Unknown.",
            63,
        ),
    ]
    reason: Annotated[str, Doc("Why it is not connected, in one word, such as ImagePullBackOff.", 63)] = ""
    problem: Annotated[
        str, Doc("The reason for which its client is not ready, while somebody has to act. It may be connected.", 63)
    ] = ""
    category: Annotated[str, Doc("The category of the reason, or else of the problem, such as Queued.", 63)] = ""
    failure: Annotated[str, Doc("Why it keeps failing, or has failed. Code, Memory, Data, Policy or Model.", 63)] = ""
    code: Annotated[str, Doc("The failure code, if the job's code would give a wrong result in this silo.", 63)] = ""
    exception: Annotated[str, Doc("The exception's type, file and line, if the silo's site file allows that.", 200)] = (
        ""
    )
    rounds: Annotated[
        str, Doc("Whether it was in All, Some or None of the committed rounds. Written at the job's end.", 63)
    ] = ""

    def with_problem(self, unready: str) -> SiloEntry:
        """Sets ``problem`` and ``category``. ``unready`` is why the client should run and is not ready, or ""."""
        problem = unready if unready and look_up(unready).needs_action else ""
        reason = self.reason or problem
        category = look_up(reason).category.value if reason else ""
        is_same = (problem, category) == (self.problem, self.category)
        return self if is_same else replace(self, problem=problem, category=category)

    def as_row(self) -> SiloRow:
        """Returns the row for `umbel.status.silos`, in which text is printable and an unknown state is Unknown."""
        return SiloRow.read(to_json(self))


@dataclass(frozen=True, slots=True)
class SilosStatus(StatusPart):
    """The job's silos."""

    ready: Annotated[int, Doc("Silos whose client runs.")] = 0
    total: Annotated[int, Doc("Silos of the job.")] = 0
    summary: Annotated[str, Doc("Both, as 3/4. For a pool, the connected and the resting devices.", 64)] = ""
    queued: Annotated[int | None, Doc("Silos whose client is in its site's queue, or between two allocations.")] = None
    rows: Annotated[
        tuple[SiloEntry, ...], Doc("What is known of each listed silo. It stays after the job's end.", 1000)
    ] = ()

    def as_rows(self) -> list[SiloRow]:
        return [entry.as_row() for entry in self.rows]


NO_SILOS = SilosStatus()  # of a job whose silos are not known yet


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusSummary(HasConditions):
    """The fields on which the hub's decisions depend. They are quick to read, whatever the size of the job."""

    observed_generation: Annotated[int | None, Doc("Generation of the manifest that this status is about.")] = None
    conditions: Annotated[
        tuple[Condition, ...],
        Doc(
            "Progressing (its reason is the job's state), Complete, Failed, Stalled, Admitted, ServerReady, "
            "SilosReady, SilosFailing, SilosMissing, Suspended, OutputWritten, SettingsAtRisk, SpecAccepted, "
            "Reconciled, TrainingWarning.",
            32,
            keys=("type",),
        ),
    ] = ()
    start_time: Annotated[
        Time, Doc("When the operator last started the job. Absent while it is suspended or waits.")
    ] = ""
    completion_time: Annotated[Time, Doc("When the job was Complete or Failed.")] = ""
    round: Annotated[Round, Doc("The round that is open, or the last one.")] = NO_ROUND
    model: Annotated[ModelStatus | None, Doc("The newest model on the volume; at the end the final one.")] = None
    devices: Annotated[DevicesStatus | None, Doc("The devices of a pool.")] = None
    endpoint: Annotated[str, Doc("Where silos reach the server, as grpcs://host:port or https://host:port.", 512)] = ""
    defaults: Annotated[
        str, Doc("The release whose defaults the job has. It is missing if the job began before 0.5.", 16)
    ] = ""
    answered_by: Annotated[
        str, Doc("The server's process that last answered the operator, as its pod's uid and restart count.", 80)
    ] = ""
    hub_namespace: Annotated[
        str, Doc("Where the operator's Lease is, which tells whether this status is up to date.", 63)
    ] = ""
    original_uid: Annotated[
        str, Doc("The uid that the job had before `umbel hub restore`. Its volumes and clients keep it.", 63)
    ] = ""
    awaited_uid: Annotated[
        str, Doc("The uid of the job that spec.continueFrom names, while this one waits for it.", 63)
    ] = ""
    continues: Annotated[
        ContinuesStatus | None, Doc("The job that spec.continueFrom has named when this one started.")
    ] = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FederatedJobStatus(StatusSummary):
    """Written by the operator; never read from a manifest.

    Attributes:
        malformed: The paths of the stored values that the reader has left out.
        unknown: The stored keys that this release does not know, with their values.
    """

    format_version: Annotated[int, Doc("1, or absent if a release before 0.11 wrote this status.")] = FORMAT_VERSION
    refusal: Annotated[
        str,
        Doc(
            "Set if the silos' answers stop the job. Denied: by their administrators. Refused: also by site files. "
            "ChangesRequested: the silos that have requested changes would be enough.",
            63,
        ),
    ] = ""
    warnings: Annotated[
        Mapping[str, str], Doc("The texts of the condition TrainingWarning, by their codes.", 32, MESSAGE_CHARACTERS)
    ] = field(default_factory=dict)
    end_warnings: Annotated[
        tuple[str, ...], Doc("The codes of the warnings in the message of the condition Complete.", 32, 63)
    ] = ()
    silos: Annotated[SilosStatus, Doc("The participants.")] = NO_SILOS
    silos_not_ready: Annotated[
        Counts, Doc("The number of silos whose client should run and does not, by cause.", 32)
    ] = field(default_factory=dict)
    privacy: Annotated[PrivacyStatus, Doc("The job's secure aggregation and differential privacy.")] = PrivacyStatus()
    history: Annotated[
        tuple[HistoryEntry, ...],
        Doc("The last rounds that were released, oldest first. Counts of members name nobody.", HISTORY_ROUNDS),
    ] = ()
    metrics: Annotated[tuple[MetricEntry, ...], metrics_doc("The latest released value of each metric.")] = ()
    initial_metrics: Annotated[
        tuple[MetricEntry, ...], metrics_doc("The metrics of the initial model, with spec.evaluation.initial.")
    ] = ()
    gains: Annotated[
        tuple[Gain, ...], Doc("The result of spec.results.compareWith, once the job is Complete.", 68)
    ] = ()
    curve: Annotated[
        tuple[CurvePoint, ...], Doc("The released metrics of some rounds, spread over the whole job.", 33)
    ] = ()

    malformed: tuple[str, ...] = field(default=(), compare=False)
    unknown: Mapping[str, Any] = field(default_factory=dict, compare=False)

    @property
    def is_unreliable(self) -> bool:
        """Whether a malformed value is part of the `StatusSummary`. The hub can write any other value anew."""
        keys = [path.split(".")[1:2] for path in self.malformed]
        return any(keys_of(StatusSummary).issuperset(key) for key in keys)

    @property
    def only_queued(self) -> bool:
        """Whether every silo that is not ready is queued, and needs no administrator."""
        is_held = any(look_up(row.problem).category is Category.HELD for row in self.silos.rows if row.problem)
        return set(self.silos_not_ready) == {Category.QUEUED.counted_as} and not is_held

    def as_json(self) -> dict[str, Any]:
        return {**to_json(self), **self.unknown}
