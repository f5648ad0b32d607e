"""The messages between a script's process and its silo's client process. `umbel.script.run` explains their order.

The client sends a task, and the script runs until it can answer it. In a real silo, the weights are in memory that both
processes share. Other tensors, and those of a simulation, are sent one at a time. Messages are pickled: both processes
run the job's own code, as the same user.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, NamedTuple

from umbel.common.contracts.closing_round import ClosingUpdate
from umbel.sdk.reported_metrics import Remark

STOP = "stop"  # from the client: the round is about to close
# From the script: requests for tensors. The client sends them one at a time, and then None.
MODEL = "model"
CORRECTION = "correction"  # what an algorithm such as SCAFFOLD adds to each gradient
SAVED = "saved"  # from the script, after `Trained`: the checkpoint is written


class Checkpoint(NamedTuple):
    """What a script has saved with an update, or at the top of a round.

    A trainer's folder is written at the round's start, so resuming from it also needs ``steps`` and ``closing``.

    Attributes:
        steps: The number of steps after which the round was cut short.
        closing: Whether the update belonged to the closing round.
        at_top: Whether nothing of the last round is left to do, so that the script resumes with the next round.
    """

    folder: Path
    steps: int | None = None
    closing: bool = False
    at_top: bool = False


@dataclass(frozen=True)
class JobConstants:
    """What is the same in all tasks of a job. A script may start before its silo has joined, so each task has them.

    Attributes:
        metrics: The names that the job has declared.
        local_parameters: spec.model.localParameters.
        starts_from_file: The initial model is a checkpoint, and not from a run of the script on the sample.
        has_masks: The job has secure aggregation.
        keeps_best: The job has spec.model.keep.
        secret: What the script mixes into the default generators when it enters its loop; 0 for nothing.
        salt: What a simulated script mixes in at that point, in place of a secret.
        directions: For each metric that has one, 1 if higher values are better, and -1 if lower ones are.
        has_checks: The job began under 0.12 or later, so the checks of that release apply.
    """

    metrics: Collection[str] = ()
    local_parameters: Sequence[str] = ()
    starts_from_file: bool = False
    has_masks: bool = False
    keeps_best: bool = False
    secret: int = field(default=0, repr=False)
    salt: int = 0
    directions: Mapping[str, int] = field(default_factory=dict)
    has_checks: bool = True


@dataclass(frozen=True)
class ScriptTask:
    """What the client wants next.

    Attributes:
        rounds: spec.rounds.total, UNCAPPED, or 0 if it is unknown.
        names: The tensors that an ``initial`` task asks for, if not all.
        use_model: An ``initial`` task may have this called with the script's `Weights`, which are then not sent.
        digest: That of the task's model.
        saved: What the script has saved with the last committed round. Only its first task has it.
        published: The last published value of each metric.
        closing_round: The job's closing round once it is committed; otherwise 0.
        share: The part of its steps for which a simulated silo has time.
        most_steps: If not 0, the training stops after so many steps.
        parameters: Those of the strategy.
        plain_rate: The learning rate, if the strategy assumes plain SGD.
        watched: The strategy changes the gradients, or counts the optimizer's steps.
        needs_steps: It cannot use an update for which the optimizer has made no step.
        plain_mean: The next model is the mean of the weights that the silos send, as a closing round needs.
        may_close: A ``finish`` task takes a closing update.
        wants_top: The client has a use for `TopReached`.
        probes: The task is part of a probe, so the script prints and saves nothing, and never gets past its loop.
    """

    kind: Literal["initial", "train", "evaluate", "finish"]
    job: JobConstants = field(default_factory=JobConstants)
    round: int = 0
    rounds: int = 0
    names: Collection[str] = ()
    use_model: Callable[[Any], None] | None = None
    digest: bytes = b""
    saved: Checkpoint | None = None
    published: Mapping[str, float] = field(default_factory=dict)
    closing_round: int = 0
    share: float = 1.0
    most_steps: int = 0
    strategy: str = ""
    parameters: Mapping[str, float] = field(default_factory=dict)
    plain_rate: float | None = None
    watched: bool = False
    needs_steps: bool = False
    plain_mean: bool = False
    may_close: bool = False
    wants_top: bool = False
    probes: bool = False


class RankPlace(NamedTuple):
    """The position of one rank among the ranks of a silo.

    Attributes:
        size: The world size.
        local: The local rank.
        host: The host of the ranks' rendezvous.
        port: The port of the ranks' rendezvous.
    """

    rank: int
    size: int
    local: int
    host: str
    port: int


class ModelDescription(NamedTuple):
    """A script's model.

    Attributes:
        tied: All names of each tensor. Tied weights have several.
        frozen: The weights that stay in the silo, and are compared by their digests.
        addresses: Each tensor's ``data_ptr``, for a torch model.
        send_frozen: The argument of `rounds` or `attach`.
        sent_frozen: The weights that are sent, but would not be with ``send_frozen=False``.
    """

    shapes: Mapping[str, tuple[int, ...]]
    tied: Sequence[Sequence[str]]
    buffers: Collection[str] = ()
    frozen: Collection[str] = ()
    addresses: Mapping[str, int] | None = None
    send_frozen: bool = True
    sent_frozen: Collection[str] = ()


class ClassFolder(NamedTuple):
    """A dataset that has numbered the folders in ``root``, in the order of ``classes``."""

    root: str
    classes: Sequence[str]


class Fitted(NamedTuple):
    """What a scaler or an encoder has learned in one call of `fit`.

    Attributes:
        kind: Its class in scikit-learn.
        values: A scaler's arrays.
        labels: For each of an encoder's columns, the labels in the order of their numbers.
    """

    kind: str
    values: Sequence[Any] = ()
    labels: Sequence[Sequence[str]] = ()


class DataUse(NamedTuple):
    """What a script has derived from its data before its loop. It stays in the silo.

    Attributes:
        reads_names: Whether it has called `umbel.script.data`.
    """

    class_folders: Sequence[ClassFolder] = ()
    fits: Sequence[Fitted] = ()
    reads_names: bool = False


class LoopReached(NamedTuple):
    """Reports that the script has reached its loop.

    Attributes:
        place: The file and line of the loop.
        frozen: The digests of the frozen weights.
        settings: The model's settings, as JSON.
        imported: The files of the modules that the script has imported so far.
        rounds: Those of the loop. 0 if it has an end, but only the data tells after how many. None if it may have none.
        noise: A line about its DP-SGD, if the job has differential privacy.
    """

    examples: int
    model: ModelDescription
    place: str
    frozen: Mapping[str, str]
    has_trainer: bool = False
    settings: str = ""
    imported: Sequence[str] = ()
    reported: Validated | None = None  # by a script that has no loop and calls only `report`
    rounds: int | None = 0
    noise: str = ""
    data_use: DataUse = DataUse()

    @property
    def has_own_loop(self) -> bool:
        return not self.has_trainer and self.reported is None


class TopReached(NamedTuple):
    """The script begins the task's training, and could resume there from the checkpoint in ``folder``."""

    folder: Path


class NamedArray(NamedTuple):
    name: str
    array: object


class Trained(NamedTuple):
    """Describes a finished training. This message follows the trained tensors.

    Attributes:
        done: The number of finished steps.
        planned: The number of planned steps, or 0 if unknown.
        paused: Whether the deadline stopped the training.
        corrected: The names of the tensors whose gradients got the strategy's additions.
        checkpoint: The checkpoint that the script writes next, while the update is being sent.
        narrowed: The name of a weight that the script has in half precision, although the job's type is wider.
        closing: Set if the tensors are from after the loop.
        counts_steps: Whether Umbel sees the single steps, so that a restart can skip them.
        noise_multiplier: See `DpSgd`. It is infinite for weights that no row was read for.
    """

    metrics: Mapping[str, float]
    done: int
    planned: int
    paused: bool
    corrected: Collection[str]
    checkpoint: Checkpoint
    narrowed: str
    closing: ClosingUpdate | None = None
    counts_steps: bool = False
    noise_multiplier: float | None = None


class Validated(NamedTuple):
    examples: int
    metrics: Mapping[str, float]


class Nothing(NamedTuple):
    """The script has nothing (more) to send for this task.

    Attributes:
        ended: Nor for any later task.
        late_report: It has changed the weights or called `report` after its loop, without a closing round.
        cut_short: The job's end has ended its loop.
    """

    ended: bool = False
    late_report: bool = False
    cut_short: bool = False


class EndedBadly(NamedTuple):
    """Reports that the script has ended with an error.

    Attributes:
        misuse: Whether Umbel has refused something that the script does, regardless of its data.
        is_final: Whether a restart would only hide the error, since rounds that are committed may have had it too.
        spoils_model: Whether the job's model may be wrong already, so that not even a corrected script can go on.
    """

    text: str
    misuse: bool
    reason: str
    exception: str
    after_loop: bool = False
    is_final: bool = False
    spoils_model: bool = False
    code: str = ""  # as in `Failure`


Answer = LoopReached | Trained | Validated | Nothing
Message = Answer | EndedBadly | NamedArray | TopReached | Remark | str
