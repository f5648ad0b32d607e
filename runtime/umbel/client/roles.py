"""The roles in which Umbel uses a job's code, whether that is a client or a script.

`umbel.client.loader` returns a `JobCode`, and each caller asks it for the role that the caller needs.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from umbel.client.channel.requests import TaskRequest
from umbel.client.storage.client_files import ClientFiles
from umbel.common.contracts.script_command import ScriptCommand
from umbel.privacy.dp_sgd import DpSgd
from umbel.sdk.api import Client, Unsuitable
from umbel.sdk.context import Context
from umbel.sdk.reported_metrics import Remark
from umbel.tensors.checkpoint_names import ConvertedCheckpoint
from umbel.tensors.layout import Layout

TO_EVALUATE = "or to only evaluate, set role: Evaluate on every silo and set spec.rounds.total to 0"


class Script(NamedTuple):
    """A job's script on this machine.

    Attributes:
        folder: The job's folder, which has the script and the sample.
        paths: Folders for the script's import path.
    """

    command: ScriptCommand
    folder: Path
    paths: Sequence[str]


class SharedModel(NamedTuple):
    """The shared memory that holds a real silo's working copy of the model."""

    descriptor: int
    layout: Layout


@dataclass(frozen=True)
class SiloSetup:
    """What code in another process has to know about its real silo.

    Attributes:
        state: The silo's state directory.
        gpu_ranks: See `UserProcess`.
        dp_sgd: Set if the job has differential privacy.
        checks_script: See `JoinedJob`.
        is_ending: Returns whether the silo's client is being stopped.
    """

    silo: str
    state: Path
    rank: int = 0
    gpu_ranks: int = 1
    shared: SharedModel | None = None
    dp_sgd: DpSgd | None = None
    checks_script: bool = False
    is_ending: Callable[[], bool] = bool


@dataclass(frozen=True)
class ModelRequest:
    """What the job's code has to know to make the initial model.

    Attributes:
        training: The result of `umbel.server.initial_model.training_of`, if the code is checked against the job.
        stored: The tensors of a stopped simulation's model, which travel even if they are frozen.
    """

    training: Mapping[str, Any] = field(default_factory=dict)
    stored: Collection[str] = ()


class ModelMaker(ABC):
    """The job's code without a silo's data. It makes the initial model, and checks that it fits the job.

    The checks raise Unsupported.
    """

    @abstractmethod
    def initial(self, ctx: Context) -> Mapping[str, Any]: ...

    @abstractmethod
    def check_evaluation(self, job: Mapping[str, Any] | None) -> None:
        """Checks that code which only evaluates can run in the job.

        Args:
            job: The ``evaluation_job`` of `ModelRequest.training`, which is None for a training job.
        """

    @abstractmethod
    def check_training(self, job: Context, zeros: Collection[str] | None, *, made: bool) -> None:
        """Checks that the code can train with the job's strategy. If ``made``, `initial` was called before."""

    def check_initial_evaluation(self) -> None:  # noqa: B027  # every client can
        """Checks that the code can evaluate the model that `initial` has returned."""

    def convert(self, files: Sequence[Path]) -> ConvertedCheckpoint | None:
        """See `Adapter.converted`."""
        return None

    def describe(self, frozen_bytes: int) -> dict[str, Any]:
        """Returns more metadata for the initial model, whose frozen weights have this size."""
        return {}

    @property
    def rounds(self) -> int:
        """The number of rounds after which the code ends by itself, or 0."""
        return 0

    @property
    def has_own_loop(self) -> bool:
        """Whether the code chooses by itself which weights it validates; see `umbel.client.scripts.probe`."""
        return False

    @property
    def imported_elsewhere(self) -> Sequence[str]:
        """The files of the modules that `initial` has imported in another process."""
        return ()


def refuse_output(job: Mapping[str, Any]) -> None:
    """Raises Unsuitable if an evaluation job without a model is to copy one."""
    if job["has_output"]:
        raise Unsuitable(
            "the code loads its own models, so the job has none to copy; remove it", field="spec.model.output"
        )


class SiloCode:
    """The job's code in a real silo. This class serves a client, whose state is all in ``ctx.state``."""

    checks_frozen = False  # whether it compares its frozen weights with the job's by itself

    def __init__(self, client: Client) -> None:
        self.client = client

    def initial(self, ctx: Context) -> Mapping[str, Any]:
        return self.client.initial(ctx)

    def count(self, ctx: Context) -> tuple[object, Sequence[Remark]]:
        """Returns the result of `num_examples`, and the notices to show before round 1."""
        return self.client.num_examples(ctx), ()

    def probe(self, parameters: dict[str, Any], ctx: Context) -> float:
        """Returns the loss of one round of `umbel.client.scripts.probe`, or NaN if the code is not probed."""
        return math.nan

    def complete_state(self) -> None:
        """Waits until all that the last `fit` has left is on the disk. Raises Unsupported."""

    def remove_old_state(self, files: ClientFiles, task: TaskRequest) -> None:
        """Removes the code's own files that neither this task nor a later one needs."""

    @property
    def model_settings(self) -> str:
        """The settings with which the code has built its model outside `initial`, if it has."""
        return ""


class JobCode(ABC):
    """A job's client or script."""

    @abstractmethod
    def make_model_maker(self, request: ModelRequest) -> ModelMaker: ...

    @abstractmethod
    def join_silo(self, setup: SiloSetup) -> SiloCode: ...

    @abstractmethod
    def apply[T](self, *, to_client: Callable[[Client], T], to_script: Callable[[Script], T]) -> T:
        """Calls one of the two functions, for a role that a higher layer defines, such as a simulated silo."""

    @property
    def client(self) -> Client | None:
        """The user's object, if the code is imported into this process."""
        return None
