"""What Umbel's own code knows about one call of the user's code.

The user's code gets a `Context`. An adapter, or the client that stands for a script, needs more than that. It finds the
rest in a `Call`, which `umbel.sdk.context.call_of` returns. `umbel.core.caller` makes one for each call.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from umbel.privacy.dp_sgd import DpSgd
from umbel.sdk.call_report import CallReport
from umbel.sdk.gradient_additions import GradientAdditions
from umbel.sdk.reported_metrics import Remark
from umbel.sdk.step_counter import StepCounter
from umbel.tensors.layout import Layout

RUNNING_WORKERS = Remark(
    "persistent workers",
    "a loader has persistent_workers=True, so its workers are seeded when they start and not in each round. After a "
    "restart they draw other random numbers, or repeat earlier ones; remove the option if you need a reproducible "
    "model",
)


class ScriptJob(Protocol):
    """The part of `umbel.core.task_batch.JoinedJob` that a script's client and the adapters read."""

    @property
    def uid(self) -> str: ...

    @property
    def model(self) -> Layout: ...

    @property
    def local_parameters(self) -> Sequence[str]: ...

    @property
    def ranges(self) -> Mapping[str, tuple[float, float]]: ...

    @property
    def keeps_residuals(self) -> bool: ...

    @property
    def starts_from_file(self) -> bool: ...

    @property
    def has_masks(self) -> bool: ...

    @property
    def directions(self) -> Mapping[str, int]: ...

    @property
    def secret(self) -> int: ...


@dataclass(eq=False, slots=True)
class Call:
    """The internal side of one call. The defaults describe a call outside a job."""

    counter: StepCounter = field(default_factory=StepCounter)
    gradient_additions: GradientAdditions = field(default_factory=GradientAdditions)
    local_parameters: Sequence[str] = ()  # patterns of the names that stay in the silo
    dp_sgd: DpSgd | None = None
    weight: int = 0  # the silo's weight in the mean of buffers; 0 stands for its number of examples
    single_updates: bool = False  # the strategy picks among updates, and takes no mean
    secret: int = field(default=0, repr=False)  # if not 0, it replaces the job's seed; see `context.seed_of`

    # For `Client.initial`.
    only_initial: bool = False  # no other call follows, so the returned arrays may be views of the model
    without_values: bool = False  # only the names, shapes and types of the returned arrays are used

    # For a script.
    job: ScriptJob | None = None  # None until the silo has joined
    published: Mapping[str, float] = field(default_factory=dict)  # the last pooled value of each metric
    closing_round: int = 0  # 0 until the scripts' closing round is committed
    keeps_best: bool = False  # the job has spec.model.keep
    first_private: Mapping[str, Any] = field(default_factory=dict)  # the silo's own, in place of those of `initial`

    # What `umbel.sdk.context.seed_loader` has seen in this call.
    seeded_transforms: dict[int, object] = field(default_factory=dict, init=False)  # by id
    persistent_loaders: tuple[object, ...] = field(default=(), init=False)  # their workers outlive an epoch

    @property
    def report(self) -> CallReport:
        """The call's findings. The counter adds its own notices to the same report, so all stay in their order."""
        return self.counter.report

    def note_persistent_workers(self, loader: object) -> None:
        """Gives a notice if the persistent workers of a DataLoader were started in an earlier call."""
        if not any(loader is known for known in self.persistent_loaders):
            self.persistent_loaders += (loader,)
            if getattr(loader, "_iterator", None) is not None:
                self.report.add(RUNNING_WORKERS)
