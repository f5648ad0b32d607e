"""Makes the backend that ``umbel agent run`` names."""

import functools
import os
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from umbel.common import files
from umbel.errors import CliError
from umbel_operator import kube
from umbel_operator.agent.backends.base import Backend
from umbel_operator.agent.backends.container import engine
from umbel_operator.agent.backends.kubernetes.backend import KubernetesBackend
from umbel_operator.agent.backends.kubernetes.ownership import OWNER_VARIABLE
from umbel_operator.agent.backends.kubernetes.path_check import AgentImage
from umbel_operator.agent.backends.process.backend import ProcessBackend
from umbel_operator.agent.backends.slurm.backend import SlurmBackend
from umbel_operator.agent.backends.slurm.scheduler.slurm import SlurmCommands
from umbel_operator.agent.outlet import outlet_process
from umbel_operator.agent.settings.outlet import OutletSettings
from umbel_operator.agent.settings.site import BackendName, ProcessSettings, SiteFile
from umbel_operator.agent.storage.directory import DirectoryError, StateDirectory
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.storage.opening import open_storage
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.api.names import short_hash
from umbel_operator.kube.kubeconfig import Access

SITE_NOTE = "site-file"  # in the state directory: the path of the site file, for the administrator's commands
LOOPBACK = OutletSettings(listen="127.0.0.1:0", connections=512)  # the outlet for processes


@dataclass(frozen=True, slots=True)
class OpenBackend:
    """A backend that is ready for use, with its storage and connections.

    Attributes:
        silo: The connection to the silo's own cluster, if the silo has a cluster.
        namespace: The agent's namespace in that cluster.
        directory: The state directory, if the silo has no cluster.
    """

    backend: Backend
    storage: SiloStorage
    silo: kube.Kube | None = None
    namespace: str = ""
    directory: StateDirectory | None = None

    @asynccontextmanager
    async def outlet(self, site: SiteFile, *, entrance: bool) -> AsyncIterator[None]:
        """Routes the clients through the outlet, if they need an outlet.

        Args:
            entrance: Whether the silo has joined through the hub's entrance.

        Raises:
            CliError: If the site file does not fit the route to the hub, or the outlet cannot listen.
        """
        fault = route_fault(site, through_entrance=entrance)
        if fault:
            raise CliError(fault)
        backend = self.backend
        directory = self.directory
        settings = LOOPBACK if entrance else None
        if site.slurm is not None:
            settings = site.slurm.relay
        async with AsyncExitStack() as stack:
            if isinstance(backend, ProcessBackend | SlurmBackend) and directory is not None:
                backend.outlet = ""

                def set_address(address: str) -> None:
                    backend.outlet = address

                try:
                    if settings is None:
                        outlet_process.dismiss(directory)
                    else:
                        opening = outlet_process.open_outlet(settings, directory, set_address, entrance=entrance)
                        await stack.enter_async_context(opening)
                except OSError as error:
                    cause = f"cannot listen on {settings and settings.listen} ({error.strerror or error})"
                    remedy = "specify an address of this machine, and a free port or 0"
                    raise CliError(f"slurm.relay.listen: {cause}; {remedy}" if site.slurm else cause) from error
            yield

    def belongs_to(self, access: Access) -> None:
        """Tells the backend which hub it works for, unless the name of a Secret has told it."""
        if isinstance(self.backend, KubernetesBackend) and not self.backend.hub:
            self.backend.hub = hub_label(access)


def hub_label(access: Access) -> str:
    """Identifies a hub by its cluster's CA, because its address may change."""
    return short_hash(access.authorities or access.server)


@asynccontextmanager
async def open_backend(
    name: BackendName,
    site: SiteFile,
    *,
    kubeconfig: Path | None,
    namespace: str,
    hub_secret: str,
    state_dir: Path | None,
    site_file: Path | None = None,
    context: str | None = None,
) -> AsyncIterator[OpenBackend]:
    """Opens the named backend and its storage.

    Args:
        site: The site file. It was checked for this backend, so it has the sections that the backend needs.
        hub_secret: The Secret with the access to the hub. No other agent in the namespace uses this Secret.
        site_file: The absolute path of ``site``.

    Raises:
        CliError: If the state directory or the program that runs the clients is unusable.
        AccessError: If the access to the silo's cluster is unusable.
    """
    connect = functools.partial(kube.Kube.given_or_in_cluster, kubeconfig, context)
    async with open_storage(
        name, site, state_dir=state_dir, connect=connect, namespace=namespace, hub_secret=hub_secret
    ) as storage:
        if isinstance(storage, NamespaceStorage):
            pods = KubernetesBackend(
                storage.api,
                storage.namespace,
                site.silo,
                hub_secret,
                AgentImage.of(os.environ),
                owner=os.environ.get(OWNER_VARIABLE, ""),
                labels=storage.api.common_labels,
            )
            yield OpenBackend(pods, storage, storage.api, storage.namespace)
            return
        with _holding(storage.directory, site_file):
            if site.process is not None:
                check_program(site.process)
            yield OpenBackend(local_backend(site, storage.directory), storage, directory=storage.directory)


@contextmanager
def _holding(directory: StateDirectory, site_file: Path | None) -> Iterator[None]:
    """Makes the state directory this agent's, and notes its site file there. Raises CliError."""
    try:
        directory.hold()
    except DirectoryError as error:
        raise CliError(str(error)) from error
    try:
        if site_file is not None:
            with suppress(OSError):  # without the note, the commands ask for --site
                files.write_private(directory.path / SITE_NOTE, bytes(site_file))
        yield
    finally:
        directory.close()


def check_options(name: BackendName, given: Mapping[str, object]) -> None:
    """Checks that all given options apply to the backend.

    Raises:
        CliError: For an option that the backend does not use.
    """
    of_clusters = ("--kubeconfig", "--context", "--namespace", "--hub-secret")
    for option, value in given.items():
        if value and option in of_clusters and name != "kubernetes":
            raise CliError(f"{option}: does not apply to the backend {name}; remove the option")


def local_backend(site: SiteFile, directory: StateDirectory) -> Backend:
    if site.process is not None:
        return ProcessBackend(directory)
    assert site.slurm is not None  # checked by `site.check_backend`
    return SlurmBackend(directory, SlurmCommands(cluster=site.slurm.cluster), site.slurm.poll_seconds)


def route_fault(site: SiteFile, *, through_entrance: bool) -> str:
    """Returns what is wrong if the site file was written for the other route to the hub, or else ""."""
    uses = "this silo has joined through the hub's entrance"
    if not through_entrance:
        if site.network.outlet is not None:
            return (
                "network.outlet: this silo has not joined through the hub's entrance; remove network.outlet "
                "(outlet.enabled), or join with a bundle whose URL begins with wss://. If you already supplied such "
                "a bundle, the agent's log says why it was not accepted"
            )
    elif site.policy.servers:
        return f"policy.servers: does not apply, because {uses}; remove it"
    elif site.slurm is not None and site.slurm.relay is None:
        return f"slurm.relay: is required, because {uses}; add it, so that compute nodes can reach the outlet"
    elif site.slurm is None and site.process is None and site.network.outlet is None:
        remedy = "give the silo's chart the wss:// bundle again, or set outlet.enabled=true with join.existingSecret"
        return f"network.outlet: is required, because {uses}; {remedy}"
    return ""


def check_program(process: ProcessSettings) -> None:
    """Checks that the container engine or the Python that runs the clients is installed.

    Raises:
        CliError: If the program is missing.
    """
    if process.container is not None:
        try:
            engine.require_program(process.container.program)
        except engine.EngineError as error:
            raise CliError(str(error)) from None
    elif not os.access(process.python or "", os.X_OK):
        remedy = "specify the Python of a virtual environment with umbel installed"
        raise CliError(f"process.python: {process.python} cannot be run here; {remedy}")
