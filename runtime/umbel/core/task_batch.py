"""The tasks that a participant gets, and their results. Each client has one row; a real silo is a batch of one."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from umbel.aggregation.query import Query
from umbel.common.contracts.failure_report import Failure
from umbel.core.silo_state import State
from umbel.core.training_notes import TrainingNotes
from umbel.privacy.noise import Noise
from umbel.sdk.metric_rules import MetricRules
from umbel.tensors import codecs
from umbel.tensors.layout import Layout, Tensor

Bytes = NDArray[np.uint8]


@dataclass(frozen=True)
class JoinedJob:
    """The settings of a job that a silo learns when it joins.

    ``local_parameters`` has patterns for the names of parameters that stay in the silo. ``ranges`` has the range of
    each metric that the server uses. ``codec`` is the codec of updates. ``model_differences`` is true if the model
    changes only by 4-bit differences.

    If the algorithm has client-side logic, ``algorithm`` is its name, ``parameters`` are its settings, and
    ``broadcasts`` and ``replies`` name its vectors. ``single_updates`` is true if the strategy picks among single
    updates.

    ``noise`` is set if the silo has approved differential privacy for examples. ``weight`` is the silo's weight in the
    mean, where 0 stands for its number of examples. ``weights`` has the weights of virtual silos that have their own.
    """

    uid: str
    seed: int
    config: Mapping[str, Any]
    model: Layout
    local_parameters: Sequence[str] = ()
    ranges: Mapping[str, tuple[float, float]] = field(default_factory=dict)
    algorithm: str = ""
    parameters: Mapping[str, float] = field(default_factory=dict)
    broadcasts: Sequence[str] = ()
    replies: Sequence[str] = ()
    codec: str = ""
    max_abs: float = 0.0
    noise: Noise | None = None
    weight: int = 0
    weights: Mapping[str, int] = field(default_factory=dict)
    single_updates: bool = False
    model_differences: bool = False
    metric_rules: MetricRules = field(default_factory=MetricRules)
    starts_from_file: bool = False  # spec.model.initial names a checkpoint
    has_masks: bool = False  # the job has secure aggregation
    directions: Mapping[str, int] = field(default_factory=dict)  # see `Metric.evident_direction`
    secret: int = field(default=0, repr=False)  # that of a real silo, if the job has no spec.seed

    @cached_property
    def query(self) -> Query:
        return Query(self.model, tuple(self.broadcasts), tuple(self.replies))

    @property
    def checks_script(self) -> bool:
        """Whether the checks of scripts apply that 0.12 has added."""
        return not self.metric_rules.is_earlier_job

    @property
    def whole_replies(self) -> bool:
        """Whether a reply is more than the trained model minus the received one, which needs no memory of its own."""
        return bool(self.algorithm) or self.codec == codecs.TOPK

    @property
    def keeps_residuals(self) -> bool:
        """Whether a codec leaves a part of each round's change for later rounds."""
        return self.codec in (codecs.TOPK, codecs.INT4) or self.model_differences

    @property
    def reply_bytes(self) -> int:
        """The length of a reply that the participant makes. It is 0 if the update is computed while it is sent."""
        if self.codec == codecs.INT4:
            return codecs.encoded_length(self.codec, self.query.up)
        return self.query.reply.nbytes if self.whole_replies else 0

    def to_message(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_message(cls, message: Mapping[str, Any]) -> JoinedJob:
        model = message["model"]
        tensors = tuple(Tensor(**{**tensor, "shape": tuple(tensor["shape"])}) for tensor in model["tensors"])
        noise = Noise.from_message(message["noise"]) if message["noise"] else None
        layout = Layout(tensors).with_frozen(dict(model["frozen"]))
        rules = MetricRules(**message["metric_rules"])
        return cls(**{**message, "noise": noise, "model": layout, "metric_rules": rules})


@dataclass(frozen=True, slots=True)
class TaskBatch:
    """One task for a batch of clients: which model they train or evaluate, and with which state.

    The participant sets ``anchor``, ``correction``, ``plain_rate``, ``personal`` and ``after_step`` for one call of
    `fit`. The first three are the fields of `GradientAdditions`, in the model's layout.

    Attributes:
        model: The server's broadcast of ``version``, or one model for each client.
        shares: For each virtual client, the fraction of its training that it has time for.
        parameters: The strategy's parameters.
        states: The clients' states. Empty if no client keeps any state.
        training_loss: Whether the received model is measured first.
        buffer_values: See `Difference`.
        central: Whether the data are a simulation's test set, which belongs to no client.
        personal: Whether a personal model is trained, for which the time may already be up.
        after_step: Gets a client's row and its tensors, and returns whether it has written to the tensors.
    """

    model: Bytes
    version: int
    round: int
    silos: Sequence[str]
    shares: Sequence[float] = ()
    parameters: Mapping[str, float] = field(default_factory=dict)
    states: Sequence[State] = ()
    training_loss: bool = False
    buffer_values: bool = True
    anchor: Bytes | None = None
    correction: Bytes | None = None
    plain_rate: float | None = None
    personal: bool = False
    central: bool = False
    after_step: Callable[[int, Mapping[str, Any]], bool] | None = None

    def state(self, index: int) -> State:
        return self.states[index] if self.states else {}


@dataclass(frozen=True, slots=True)
class FailedCall:
    """The reason why one client of a batch has no result.

    ``failure`` is what a real silo would tell its server. It is None if the user's code is not at fault, as when the
    time was up.
    """

    message: str
    failure: Failure | None = None
    after_loop: bool = False  # see `umbel.sdk.api.FailedAfterLoop`
    late_report: bool = field(default=False, compare=False)  # see `umbel.sdk.api.DoneAfterLateReport`
    cut_short: bool = field(default=False, compare=False)  # see `umbel.sdk.api.Done`

    def __str__(self) -> str:
        return self.message


@dataclass
class TrainedBatch:
    """The results of training a `TaskBatch`, with one row or entry for each client.

    The dicts have only the rows to which they apply.

    Attributes:
        models: The trained models.
        done: The number of steps done.
        planned: The number of steps planned.
        scalars: The metrics that a client sends with its update.
        gradients: Whether a client's row holds gradients instead of a model.
        states: What a client keeps if its update is committed.
        failed: Why a client has no update.
        remarks: Messages for the person who runs a simulation.
        replies: Replaces ``models`` if the job has whole replies. With int4, holds the encoded updates.
        uncorrected: The tensors to whose gradients the training has not added `TaskBatch.correction`.
        notes: Sent to the server with the update.
    """

    models: Bytes
    done: list[int]
    planned: list[int]
    scalars: list[Mapping[str, float]]
    gradients: list[bool]
    states: list[State]
    failed: dict[int, FailedCall] = field(default_factory=dict)
    remarks: list[str] = field(default_factory=list)
    replies: Bytes | None = None
    uncorrected: dict[int, set[str]] = field(default_factory=dict)
    notes: dict[int, TrainingNotes] = field(default_factory=dict)

    @classmethod
    def before(cls, batch: TaskBatch, models: Bytes) -> TrainedBatch:
        """Returns the results before any training, to be filled in: no steps, no metrics, and the old states."""
        count = len(batch.silos)
        return cls(
            models,
            done=[0] * count,
            planned=[0] * count,
            scalars=[{}] * count,
            gradients=[False] * count,
            states=[*batch.states] or [{}] * count,
        )


class Measurement(NamedTuple):
    """The result of one client's evaluation.

    Attributes:
        columns: See `TrainingNotes`.
    """

    examples: int
    metrics: Mapping[str, float]
    remarks: Sequence[str] = ()
    columns: tuple[str, ...] = ()


def copies(model: Bytes, count: int, layout: Layout) -> Bytes:
    """Returns rows with a copy of the one model, or of each client's."""
    rows = layout.rows(count)
    rows[:] = model
    return rows


def row(array: Bytes, index: int) -> Bytes:
    """Returns one client's row, or the array that all clients share."""
    return array if array.ndim == 1 else array[index]
