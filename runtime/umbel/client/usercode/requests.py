"""The requests to the user's process, and its answers. They are plain values, so that neither side needs protobuf.

Layouts and settings are sent once, with `JoinedJob`. Parameters are never sent; they are in shared memory.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from umbel.sdk.pooled import Pooled

Message = dict[str, Any]


@dataclass(frozen=True, slots=True)
class ClientSetup:
    """The first message to the user's process: which client to run, and where.

    ``client``: module:object. ``paths``: come first on the import path. ``data``: where the silo keeps the data set, or
    None. ``place``: the fields of a `Place`, for a client with several ranks. ``rendezvous``: an address for their
    libraries. ``workdir``: the folder below which the code gets its own working directory; empty if it needs none.
    ``algorithm``: the user's own one that may run here, as module:Class. ``privacy``: the path that
    `umbel.client.privacy_file` reads; empty if there is none. ``answers_questions``: the job has a program, and does
    not train.
    """

    client: str
    silo: str
    state: str
    dataset: str = ""
    data: str | None = None
    paths: tuple[str, ...] = ()
    place: tuple[Any, ...] = ()
    rendezvous: str = ""
    workdir: str = ""
    algorithm: str = ""
    privacy: str = ""
    answers_questions: bool = False

    def to_message(self) -> Message:
        return asdict(self)

    @classmethod
    def from_message(cls, message: Message) -> ClientSetup:
        return cls(**{**message, "paths": tuple(message["paths"]), "place": tuple(message["place"])})


@dataclass(frozen=True, slots=True)
class TaskRequest:
    """One training or evaluation. ``training_loss``: measure the received model on the training data first. ``token``:
    the same for each repetition of the task. ``receipt``, ``committed_round``, ``best_round``: the protocol's
    `Committed`; the receipt is None from an older server."""

    train: bool
    round: int
    strategy: str = ""
    strategy_parameters: Mapping[str, float] = field(default_factory=dict)
    training_loss: bool = False
    accepts_partial: bool = True
    rounds: int = 0
    buffer_values: bool = False
    token: str = ""
    receipt: int | None = None
    committed_round: int = 0
    best_round: int | None = None
    steps: int = 0  # if not 0, the training stops after so many

    @property
    def version(self) -> int:
        """That of the task's model."""
        return self.round - self.train

    def to_message(self) -> Message:
        return asdict(self)


@dataclass(frozen=True, slots=True)
class TrainingReply:
    """The update itself is in shared memory. ``steps_planned`` is 0 if it is unknown."""

    steps_done: int
    steps_planned: int
    gradients: bool
    scalars: Mapping[str, float]
    receipt: int = 0
    cut_short: bool = False


@dataclass(frozen=True, slots=True)
class EvaluationReply:
    """``pooled``: the fields of the protocol's `Cells` for each metric of the pooled data."""

    num_examples: int
    metrics: Mapping[str, float]
    pooled: Mapping[str, Message] = field(default_factory=dict)

    @classmethod
    def of(cls, examples: int, metrics: Mapping[str, float]) -> EvaluationReply:
        pooled = {
            name: {"kind": it.kind, "keys": list(it.cells), "values": list(it.cells.values())}
            for name, it in metrics.items()
            if isinstance(it, Pooled)
        }
        return cls(examples, {name: it for name, it in metrics.items() if name not in pooled}, pooled)


@dataclass(frozen=True, slots=True)
class DeclinedReply:
    """``reason``: which call failed, and the type of its exception. Details stay in the silo's log. ``unsupported``:
    the client cannot do what the task asks for."""

    reason: str
    unsupported: bool = False


Result = TrainingReply | EvaluationReply | DeclinedReply

_KINDS: dict[str, type[TrainingReply] | type[EvaluationReply] | type[DeclinedReply]] = {
    "trained": TrainingReply,
    "evaluated": EvaluationReply,
    "declined": DeclinedReply,
}


def to_message(result: Result) -> Message:
    kind = next(name for name, type_ in _KINDS.items() if isinstance(result, type_))
    return {"kind": kind, **asdict(result)}


def to_result(message: Message) -> Result:
    given = dict(message)
    return _KINDS[given.pop("kind")](**given)
