"""`umbel.submit` and `umbel.attach`, which run jobs on a hub from Python, and what `umbel submit` shares with them.

The runtime knows nothing of Kubernetes. The package umbel-operator does the work, and is found by an entry point.
"""

from __future__ import annotations  # so that `inspect.signature` needs no name that is imported only for typing

import contextlib
import json
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from importlib.metadata import entry_points
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, Self

from umbel.common import files
from umbel.errors import CliError
from umbel.job import Fault, FederatedJob, JobError, resolve
from umbel.manifest.built import Job
from umbel.manifest.read import document, mapping
from umbel.runner.directory import RUNS, RunDirectory
from umbel.runner.local import RunOutputs
from umbel.runner.progress import Presenter
from umbel.runner.supervisor import RunResult

if TYPE_CHECKING:
    from umbel.api import Run

ENTRY_POINTS = "umbel.hub"


class SubmittedJob(ABC):
    """A job on a hub, as `umbel.submit` and `umbel.attach` return it. It runs on without this process.

    Each method raises `UmbelError` if the hub cannot be reached, a right is missing, or the job is gone.

    Attributes:
        name: The job's name.
        namespace: The job's namespace at the hub.
        code: The folder with the job's code on this machine, for `Run.export`. It is None after `umbel.attach`.

    Example:
        >>> job = umbel.submit(umbel.Job("client:app", name="paused", image="registry.example.org/study:1"))
        >>> job.namespace, job.name
        ('default', 'paused')
        >>> job.suspend()
        >>> job.delete()
    """

    name: str
    namespace: str
    code: Path | None = None

    @abstractmethod
    def wait(self, *, out: str | Path | None = None, quiet: bool = False, timeout: float | None = None) -> Run:
        """Waits for the job's end, and copies its model, history and report to this machine.

        It outlasts a lost connection to the hub. Ctrl-C ends only the waiting.

        Args:
            out: The directory for the results: empty, or this job's own. By default, a new one is made.
            quiet: Whether to leave out the progress.
            timeout: Seconds to wait for the job's end. Copying may take longer.

        Raises:
            UmbelError: The job has failed, or was deleted.
            TimeoutError: The time is up. The job goes on.
        """

    @abstractmethod
    def status(self) -> str:
        """Returns what `umbel status` prints."""

    @abstractmethod
    def suspend(self) -> None:
        """Stops the job's server and clients, which keep their state. Refuses a job that has ended."""

    @abstractmethod
    def resume(self) -> None:
        """Lets a suspended job go on."""

    @abstractmethod
    def delete(self) -> None:
        """Deletes the job, and waits until its name is free. Its model stays, unless ``model.retain`` is false."""


class JobGone(CliError):
    """The job was deleted without results, so another wait would not help."""


@dataclass(frozen=True, slots=True)
class HubPlace:
    """The location of a run's job on a hub, so that the job can be found again days later. It holds no credentials.

    Attributes:
        server: The hub's API server.
        kubeconfig: The kubeconfig's path, if the user has named one.
    """

    name: str
    namespace: str
    server: str
    kubeconfig: str | None
    context: str | None

    @classmethod
    def read(cls, run: RunDirectory) -> Self:
        """Reads the location that is saved in the run's directory.

        Raises:
            CliError: If the file is missing or damaged.
        """
        try:
            return cls(**json.loads(run.hub_job.read_bytes()))
        except (OSError, ValueError, TypeError) as error:
            raise CliError(f"{run.hub_job}: cannot be read; `umbel model get` fetches the job's results") from error

    def save(self, run: RunDirectory) -> None:
        files.replace(run.hub_job, json.dumps(asdict(self), indent=2).encode() + b"\n")


def find_run(name: str, uid: str) -> Path | None:
    """Returns the directory in ``runs`` that belongs to this job on a hub, if there is one."""
    for path in RUNS.glob(f"{name}-*"):
        with contextlib.suppress(CliError):
            if RunDirectory.open(path).facts.uid == uid:
                return path
    return None


class HubClient(Protocol):
    """A connection to a hub, which the entry point creates from a kubeconfig and a context.

    In every method, a ``namespace`` of None means the caller's own namespace.
    """

    def create(self, manifest: dict[str, Any], namespace: str | None) -> SubmittedJob: ...

    def attach(self, name: str, namespace: str | None) -> SubmittedJob: ...

    def check_name(
        self, name: str, namespace: str | None, *, replace: bool, yes: bool, datasets: Mapping[str, str]
    ) -> None:
        """Checks that `start` would accept this job name.

        Args:
            yes: Whether another user's job or an unfetched model may be deleted without asking.
            datasets: The new job's dataset by silo. If a job would be deleted, unknown names cause a warning first.

        Raises:
            CliError: If `start` would refuse the name, or if the hub cannot be reached.
        """

    def start(self, manifest: dict[str, Any], namespace: str | None, run: RunDirectory, *, replace: bool) -> None:
        """Creates the job, and notes its `HubPlace` in ``run``. A job of that name is deleted first, if that is safe,
        or with ``replace``."""

    def follow(self, run: RunDirectory, presenter: Presenter) -> tuple[RunResult, RunOutputs]:
        """Shows the job of ``run`` until it has ended, and copies its results there."""


def submit(
    job: str | Path | Job,
    *,
    namespace: str | None = None,
    kubeconfig: str | Path | None = None,
    context: str | None = None,
) -> SubmittedJob:
    """Creates a job on a hub, as `kubectl create` does. It builds no image, and never changes an existing job.

    Args:
        job: The path of a manifest or of a folder with a job.yaml, or a `Job`.
        namespace: The job's namespace. By default, the manifest's, or else that of the context.
        kubeconfig: The kubeconfig for the hub. By default, kubectl's, or without one the pod's service account.
        context: The context of the kubeconfig. By default, the current one.

    Raises:
        UmbelError: The job is invalid or has no image, its name is taken, or the hub refuses it.

    Example:
        With an image, and with silos that the hub has:

        >>> job = umbel.submit(umbel.Job("client:app", name="study", image="registry.example.org/study:1"))
        >>> job.name
        'study'
        >>> run = job.wait()  # doctest: +SKIP
    """
    from umbel.api import check_not_importing, open_job  # imports the simulator, which the command does not need

    check_not_importing("umbel.submit")
    loaded, path, text = open_job(job)
    resolve(loaded)
    if lacks_image(loaded):
        remedy = "build one with `umbel build FOLDER --push IMAGE`" + (", and pass it as image=" if text else "")
        raise JobError([Fault("spec.app.image", "is missing, and a hub runs only images", remedy)])
    # The manifest goes as it was written, so that the hub fills in its own defaults.
    manifest = mapping(path) if text is None else document(path, text)
    submitted = connect(kubeconfig, context).create(manifest, namespace or manifest["metadata"].get("namespace"))
    submitted.code = path.resolve().parent
    return submitted


def attach(
    name: str, *, namespace: str | None = None, kubeconfig: str | Path | None = None, context: str | None = None
) -> SubmittedJob:
    """Finds a job that is on a hub already, however it was submitted.

    Args:
        name: The job's name.
        namespace: The job's namespace. By default, that of the context.
        kubeconfig: As for `submit`.
        context: As for `submit`.

    Raises:
        UmbelError: There is no such job.

    Example:
        >>> print(umbel.attach("study").status())
        job      default/study
        ...
    """
    return connect(kubeconfig, context).attach(name, namespace)


def lacks_image(job: FederatedJob) -> bool:
    """Whether a hub has no image for the job. For an analysis it has its own."""
    spec = job.spec
    return not spec.app.image and not (spec.analysis is not None and spec.prepare is None)


def connect(kubeconfig: str | Path | None, context: str | None) -> HubClient:
    """Returns the client for a hub, which has not been called yet. Raises CliError without umbel-operator."""
    for entry_point in entry_points(group=ENTRY_POINTS):
        client: HubClient = entry_point.load()(Path(kubeconfig).expanduser() if kubeconfig else None, context)
        return client
    raise CliError("jobs on a hub need the package umbel-operator; install the same version as umbel")
