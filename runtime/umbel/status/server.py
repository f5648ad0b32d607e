"""The status of a job's server, as ``GET /status`` returns it.

A field's key in JSON is its name in camel case. The hub and the commands of other releases read these keys, so add
fields with a default, and do not rename or remove any. `umbel.status.decoder` reads the JSON.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields, is_dataclass
from datetime import datetime
from functools import cache
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, ConfigDict, Field, FiniteFloat, SkipValidation
from pydantic.alias_generators import to_camel

from umbel.common.contracts import job_states
from umbel.status.silos import UNKNOWN, SiloRow

Json = Mapping[str, Any]
# The hub copies these values into the job's status, where the API server refuses anything beyond these limits.
Name = Annotated[str, Field(max_length=63)]
Code = Annotated[str, Field(max_length=63, pattern=r"^([A-Za-z][A-Za-z0-9_]*)?$")]
Count = Annotated[int, Field(gt=-(2**53), lt=2**53)]
Values = Annotated[Mapping[Name, FiniteFloat], Field(max_length=17)]  # by metric
Counts = Annotated[Mapping[Name, Count], Field(max_length=32)]
Finite = Annotated[Json, AfterValidator(lambda data: json.dumps(data, allow_nan=False) and data)]
UnixTime = Annotated[float, Field(ge=0, lt=1e11)]
Countdown = Annotated[float, Field(ge=0, allow_inf_nan=False), AfterValidator(lambda seconds: min(seconds, CENTURY))]
Date = Annotated[str, AfterValidator(lambda text: datetime.fromisoformat(text) and text)]
EMPTY_IS_NONE = BeforeValidator(lambda given: given or None)

COMMITTED = "Committed"
CENTURY = 100 * 365 * 86400.0  # a longer countdown might not give a date

_key = cache(to_camel)


class _Part:
    __slots__ = ()
    __pydantic_config__ = ConfigDict(alias_generator=to_camel)


@dataclass(frozen=True, slots=True)
class ExternalResults(_Part):
    """The evaluation that is pooled over a job's test silos."""

    metrics: Values = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ReleasedRound(_Part):
    """The part of a round's record that the hub needs. `umbel.core.round_record` explains the fields."""

    round: Count
    attempt: Count = 1
    outcome: Name = COMMITTED
    reason: str = ""
    excused: bool = False
    restored_round: Count | None = None
    started: UnixTime = 0.0
    seconds: Values = field(default_factory=dict)
    invited: Count = 0
    full: Count = 0
    partial: Count = 0
    declined: Count = 0
    timed_out: Count = 0
    lost: Count = 0
    absent: Count = 0
    rejected: Counts = field(default_factory=dict)
    examples: Count | None = None
    update_norm: FiniteFloat | None = None
    train: Values = field(default_factory=dict)
    evaluate: Values = field(default_factory=dict)
    evaluation: Counts = field(default_factory=dict)
    external: ExternalResults | None = None
    noise: Mapping[Name, FiniteFloat] | None = None
    withheld: Counts = field(default_factory=dict)
    clipped: Mapping[str, Counts] = field(default_factory=dict)
    bytes_up: Count = 0
    bytes_down: Count = 0

    @property
    def committed(self) -> bool:
        return self.outcome == COMMITTED


@dataclass(frozen=True, slots=True)
class Metrics(_Part):
    """The newest released values of each phase."""

    train: Values = field(default_factory=dict)
    evaluate: Values = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ReleasedPoint(_Part):
    """One round of the learning curve. A phase without values is None."""

    round: Count
    train: Values | None = None
    evaluate: Values | None = None


@dataclass(frozen=True, slots=True)
class BestCheckpoint(_Part):
    """The model that ``spec.model.keep`` has kept. ``value`` is None if its round has published none."""

    round: Count
    digest: str
    path: str
    metric: str
    value: FiniteFloat | None = None


@dataclass(frozen=True, slots=True)
class LatestCheckpoint(_Part):
    """The newest stored model, whose round may not be released yet. For a program it is the result."""

    round: Count
    digest: str
    path: str
    best: BestCheckpoint | None = None


@dataclass(frozen=True, slots=True)
class OutputResult(_Part):
    """Whether the final model was copied to ``spec.model.output.uri``, and otherwise why not."""

    written: bool
    message: str = ""


@dataclass(frozen=True, slots=True)
class DeviceReport(_Part):
    """The counts of a pool's devices, and its dates in the format of RFC 3339."""

    connected: Count
    resting: Count = 0
    next_return: Date | None = None
    handover_until: Date | None = None
    certificate_expiry: Date | None = None


@dataclass(frozen=True, slots=True)
class PrivacyReport(_Part):
    """The job's privacy settings. ``epsilon`` is the part of the ``budget`` that is spent."""

    secure_aggregation: str | None = None
    unit: str | None = None
    delta: FiniteFloat | None = None
    budget: FiniteFloat | None = None
    epsilon: FiniteFloat | None = None


@dataclass(frozen=True, slots=True)
class TrafficTotals(_Part):
    """The bytes that the server has received and sent in the released rounds."""

    up: Count = 0
    down: Count = 0


@dataclass(frozen=True, slots=True)
class ServerStatus[Round](_Part):
    """What a job's server is doing. The reference of the server explains each field.

    ``Round`` is the form of a round's record: JSON in the server, `ReleasedRound` in the hub, and
    `umbel.report.records.Record` in the console. Comparisons ignore the fields that change all the time, so that the
    hub can tell whether anything has happened.

    Attributes:
        warnings: The text of each current warning, by its code.
        end_warnings: The codes of the `umbel.status.warnings` that the message of a Complete job includes.
        total: 0 for a job that only evaluates. None for a script whose number of rounds is unknown.
        invited: None if it is unknown, as in the console of a job on a hub.
    """

    phase: str
    reason: Code = ""
    message: str = ""
    warnings: Mapping[Code, str] = field(default_factory=dict)
    end_warnings: tuple[Code, ...] = ()

    job: str = ""
    namespace: str = ""
    uid: str = ""
    epoch: Count = 0
    version: str = ""
    editable: tuple[str, ...] = ()  # compat(0.11)

    round: Count = 0
    attempt: Count = 0
    total: Count | None = None
    seconds_to_deadline: Countdown | None = field(default=None, compare=False)
    seconds_to_end: Countdown | None = field(default=None, compare=False)
    may_end_early: bool = False
    preparing: bool = False
    copying: bool = False
    handed_over: bool = False

    members: Count = field(default=0, compare=False)
    connected: Count = field(default=0, compare=False)
    invited: Count | None = field(default=None, compare=False)
    paused: Count = field(default=0, compare=False)
    queued: Count = 0
    silos: SkipValidation[tuple[SiloRow, ...]] = ()  # the decoder reads each row leniently
    devices: Annotated[DeviceReport | None, EMPTY_IS_NONE] = None

    metrics: Metrics = Metrics()
    history: tuple[Round, ...] = ()
    initial: Annotated[Round | None, EMPTY_IS_NONE] = None
    curve: tuple[ReleasedPoint, ...] = ()
    gains: tuple[Finite, ...] = ()  # see `umbel.aggregation.gains`
    model: Annotated[LatestCheckpoint | None, EMPTY_IS_NONE] = None
    output: Annotated[OutputResult | None, EMPTY_IS_NONE] = None
    bytes: TrafficTotals = field(default=TrafficTotals(), compare=False)
    privacy: Annotated[PrivacyReport | None, EMPTY_IS_NONE] = None

    @property
    def has_ended(self) -> bool:
        return self.phase in job_states.ENDED

    @property
    def released(self) -> tuple[Round, ...]:
        """The initial evaluation, if there is one, and the history."""
        return self.history if self.initial is None else (self.initial, *self.history)

    def rows_of(self, silos: Iterable[str]) -> list[SiloRow]:
        """Returns a row for each of these silos, also for one about which the server says nothing."""
        rows = {row.name: row for row in self.silos}
        return [rows.get(name) or SiloRow(name, UNKNOWN) for name in silos]


# The keys of a status that are left out while they are empty.
_OPTIONAL = (
    *("warnings", "endWarnings", "version", "editable", "mayEndEarly", "preparing", "handedOver"),
    *("paused", "queued", "silos", "devices", "initial", "gains", "privacy"),
)


def encode_status(status: ServerStatus[Json]) -> dict[str, Any]:
    """Returns the body of ``GET /status``."""
    body: dict[str, Any] = {"total": None, "secondsToDeadline": None, "secondsToEnd": None, "model": {}, "output": {}}
    body |= to_json(status)
    return {key: value for key, value in body.items() if value or key not in _OPTIONAL}


def to_json(part: _Part) -> dict[str, Any]:
    """Returns the JSON form of a status or of one of its parts, without the fields that are None."""
    assert is_dataclass(part)
    values = ((_key(entry.name), getattr(part, entry.name)) for entry in fields(part))
    return {key: _encode(value) for key, value in values if value is not None}


def _encode(value: object) -> object:
    if isinstance(value, tuple):
        return [_encode(entry) for entry in value]
    if isinstance(value, SiloRow):
        return value.as_json()
    return to_json(value) if isinstance(value, _Part) else value
