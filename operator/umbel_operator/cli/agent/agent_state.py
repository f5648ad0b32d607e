"""How the commands of a silo's administrator find what the agent stores: in a folder, or in the silo's cluster."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, get_args

import click
from click.core import ParameterSource

from umbel.errors import CliError
from umbel_operator import kube
from umbel_operator.agent.backends import selection
from umbel_operator.agent.decisions import joining
from umbel_operator.agent.maintenance.workloads import Workloads, workloads_beside
from umbel_operator.agent.settings.site import BackendName, SiteFile, check_backend, load
from umbel_operator.agent.storage.directory import default_directory
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.agent.storage.opening import open_storage
from umbel_operator.agent.storage.privacy import DamagedRecord
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.cli.agent import found_agent
from umbel_operator.cli.options import CONTEXT
from umbel_operator.kube.kubeconfig import AccessError, default_kubeconfig


def _if_given(ctx: click.Context, option: click.Parameter, value: str) -> str | None:
    return None if ctx.get_parameter_source(str(option.name)) is ParameterSource.DEFAULT else value


SITE = click.option(
    "--site",
    "site_file",
    type=click.Path(path_type=Path),
    envvar="UMBEL_SITE",
    help="The silo's site file. Default: $UMBEL_SITE, or the site file of the agent on this machine or in the cluster.",
)
BACKEND = click.option(
    "--backend",
    type=click.Choice(get_args(BackendName)),
    default="kubernetes",
    callback=_if_given,
    help="Where the clients run. Default: the backend that the site file has a section for, or kubernetes.",
)
STATE_DIR = click.option(
    "--state-dir",
    type=click.Path(path_type=Path),
    envvar="UMBEL_STATE_DIR",
    help="The agent's folder, for its keys and for clients outside pods. "
    "Default: $UMBEL_STATE_DIR, or ~/.local/state/umbel/SILO.",
)
OPTIONS = (
    SITE,
    BACKEND,
    STATE_DIR,
    click.option("--kubeconfig", type=click.Path(path_type=Path), help="Kubeconfig for the silo's own cluster."),
    CONTEXT,
    click.option(
        "-n",
        "--namespace",
        default="",
        metavar="NAME",
        help="Where the clients run. Default: the agent's; with --site, the kubeconfig's.",
    ),
)


def silo_options(command: Callable[..., Any]) -> Callable[..., Any]:
    for option in reversed(OPTIONS):
        command = option(command)
    return command


@dataclass(frozen=True, slots=True)
class AgentState:
    """The location of an agent's state, as given by `silo_options`, and the site file that was read for it.

    Attributes:
        found: Whether the site file comes from an agent that was found automatically, rather than from --site.
        as_pod: Whether to log in to the cluster with the pod's service account.
        hub_secret: The Secret with the agent's access to the hub.
    """

    site: SiteFile
    backend: BackendName
    state_dir: Path | None
    kubeconfig: Path | None
    namespace: str
    context: str | None = None
    found: bool = False
    as_pod: bool = False
    hub_secret: str = ""

    @classmethod
    def of(
        cls,
        site_file: Path | None = None,
        backend: BackendName | None = None,
        state_dir: Path | None = None,
        kubeconfig: Path | None = None,
        namespace: str = "",
        context: str | None = None,
        *,
        quiet: bool = False,
    ) -> AgentState:
        """Takes the options. Without a site file it looks for the agent, and unless ``quiet`` says which it has found.
        Raises SiteError or CliError."""
        of_clusters = {"--kubeconfig": kubeconfig, "--context": context, "--namespace": namespace}
        if site_file is not None:
            site = load(site_file)
        else:
            find = _find if quiet else find_agent
            agent = find(backend, state_dir, kubeconfig, namespace, context)
            site = agent.site
            state_dir = agent.state_dir or state_dir
            namespace = agent.namespace
        backend = backend_of(site, backend)
        selection.check_options(backend, of_clusters)
        if backend == "kubernetes" and state_dir is not None:
            remedy = "remove the option and unset UMBEL_STATE_DIR"
            raise CliError(f"--state-dir does not apply to an agent in a cluster; {remedy}")
        state = cls(
            site=site,
            backend=backend,
            state_dir=state_dir,
            kubeconfig=kubeconfig,
            namespace=namespace,
            context=context,
            found=site_file is None,
        )
        if backend != "kubernetes":
            _check_silo(state.folder, site.silo)
        return state

    def connect(self) -> kube.Kube:
        """Returns a connection to the silo's cluster. Raises AccessError."""
        return kube.Kube.in_cluster() if self.as_pod else _connect(self.kubeconfig, self.context)

    @property
    def folder(self) -> Path:
        return self.state_dir or default_directory(self.site.silo)

    def run[Result](self, work: Callable[[SiloStorage], Awaitable[Result]]) -> Result:
        """Runs ``work`` with the silo's storage. Raises CliError."""
        return self._run(work)

    def act[Result](self, work: Callable[[Workloads], Awaitable[Result]]) -> Result:
        """Runs ``work`` with the silo's clients and trials. Raises CliError."""
        return self._run(lambda storage: work(workloads_beside(storage, self.site)))

    def _run[Result](self, work: Callable[[FolderStorage | NamespaceStorage], Awaitable[Result]]) -> Result:
        async def with_storage() -> Result:
            async with open_storage(
                self.backend,
                self.site,
                state_dir=self.state_dir,
                connect=self.connect,
                namespace=self.namespace,
                hub_secret=self.hub_secret,
            ) as storage:
                return await work(storage)

        try:
            return asyncio.run(with_storage())
        except (AccessError, DamagedRecord) as error:
            raise CliError(str(error)) from None
        except kube.ApiError as error:
            raise CliError(f"the silo's API server: {error}") from None
        except OSError as error:
            raise CliError(f"--state-dir: cannot be used ({error.strerror})") from None


def _check_silo(folder: Path, silo: str) -> None:
    """Checks that the state directory ``folder`` belongs to ``silo``.

    Raises:
        CliError: If the agent in ``folder`` has joined as another silo, as when an environment variable was left set.
    """
    try:
        kept = joining.read(FileStore(folder).path.read_text(), str(folder))
    except OSError, ValueError, joining.JoinError:  # the commands also work without a readable membership
        return
    if kept.joined and kept.silo != silo:
        raise CliError(
            f"{folder}: belongs to silo {kept.silo}, but the site file is for silo {silo}; specify --site and "
            "--state-dir for the same silo"
        )


def _connect(kubeconfig: Path | None, context: str | None) -> kube.Kube:
    return kube.Kube.from_kubeconfig(kubeconfig or default_kubeconfig(), context)


def backend_of(site: SiteFile, given: BackendName | None) -> BackendName:
    """Returns the given backend, or the one that the site file has a section for. Raises SiteError if they clash."""
    backend = given or ("slurm" if site.slurm else "process" if site.process else "kubernetes")
    check_backend(site, backend)
    return backend


def site_to_run(site_file: Path | None, state_dir: Path | None) -> tuple[Path, Path | None]:
    """Returns the site file and the state directory of an agent that is to start. Raises CliError or SiteError.

    It never looks in a cluster: an agent that it found there would still be running.
    """
    if site_file is not None:
        return site_file, state_dir
    agent = found_agent.on_this_machine(state_dir) or found_agent.on_this_machine(state_dir, found_agent.JOIN_NOTE)
    if agent is None or agent.site_file is None:
        raise CliError("no agent has run here yet; specify the site file with --site or UMBEL_SITE")
    return agent.site_file, agent.state_dir


def find_agent(
    backend: BackendName | None, state_dir: Path | None, kubeconfig: Path | None, namespace: str, context: str | None
) -> found_agent.FoundAgent:
    """Returns the agent that the options leave, and tells the user which it is. Raises CliError."""
    agent = _find(backend, state_dir, kubeconfig, namespace, context)
    click.echo(f"silo {agent.site.silo}, in {agent.state_dir or f'the namespace {agent.namespace}'}", err=True)
    return agent


def _find(
    backend: BackendName | None, state_dir: Path | None, kubeconfig: Path | None, namespace: str, context: str | None
) -> found_agent.FoundAgent:
    """Looks on this machine and then in the cluster, unless an option rules out one of them. Raises CliError."""
    if not (backend == "kubernetes" or kubeconfig or namespace or context):
        agent = found_agent.on_this_machine(state_dir)
        if agent is not None:
            return agent
        if backend or state_dir:
            place = state_dir or "a default state directory"
            raise CliError(
                f"no agent has run in {place} and recorded its site file there; specify --site and --state-dir"
            )

    async def in_cluster() -> found_agent.FoundAgent:
        api = _connect(kubeconfig, context)
        try:
            return await found_agent.in_cluster(api, namespace)
        finally:
            await api.close()

    try:
        return asyncio.run(in_cluster())
    except (AccessError, kube.ApiError) as error:
        raise CliError(f"no agent found ({error}); specify the agent's --site, or its --state-dir") from None
