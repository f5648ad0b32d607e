"""``umbel agent uninstall``, and the options that it shares with ``umbel agent check``."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import click

from umbel.errors import CliError
from umbel_operator import kube
from umbel_operator.agent.maintenance.uninstall import UninstallOrder
from umbel_operator.agent.settings.site import BackendName, load
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.cli.agent.agent_state import BACKEND, SITE, STATE_DIR, AgentState, find_agent
from umbel_operator.cli.options import CONTEXT
from umbel_operator.kube.kubeconfig import AccessError, default_kubeconfig

KUBECONFIG = click.option(
    "--kubeconfig",
    type=click.Path(path_type=Path),
    help="Kubeconfig for the silo's own cluster. Default: the pod's service account; without a site file, kubectl's. "
    "Outside a pod, `check` always defaults to kubectl's.",
)
NAMESPACE = click.option(
    "-n", "--namespace", default="", help="The agent's namespace. Default: the kubeconfig's namespace, or the pod's."
)


@click.command("uninstall")
@SITE
@BACKEND
@STATE_DIR
@click.option(
    "--deployment", default="", metavar="NAME", help="In a cluster: the agent's Deployment, which is stopped."
)
@click.option(
    "--pods",
    default="",
    metavar="SELECTOR",
    help="In a cluster: labels of the agent's pod, to wait until it has ended.",
)
@click.option("--hub-secret", default="", metavar="NAME", help="Secret with the renewed kubeconfig, which is deleted.")
@click.option("--timeout", default=240.0, show_default=True, help="Seconds to wait for the clients to be gone.")
@click.option("--release", default="", metavar="NAME", help="Do nothing unless Helm is uninstalling this release.")
@KUBECONFIG
@CONTEXT
@NAMESPACE
def uninstall_command(
    site_file: Path | None,
    backend: BackendName | None,
    state_dir: Path | None,
    deployment: str,
    pods: str,
    hub_secret: str,
    timeout: float,
    release: str,
    kubeconfig: Path | None,
    context: str | None,
    namespace: str,
) -> None:
    """Remove the agent's clients, their keys and all approvals.

    The clients' state is kept if the site file retains it.

    In a cluster, the command stops the agent first; the chart runs it before the chart is uninstalled. Elsewhere, it
    stops and removes the agent's service, and lists what is left. If you run the agent manually, stop it first.
    """
    if not (deployment and pods) or backend not in (None, "kubernetes"):
        state = AgentState.of(
            site_file=site_file,
            backend=backend,
            state_dir=state_dir,
            kubeconfig=kubeconfig,
            namespace=namespace,
            context=context,
        )
        if state.backend == "kubernetes":
            raise CliError(f"{'--pods' if deployment else '--deployment'} is required for an agent in a cluster")
        of_clusters = {"--deployment": deployment, "--pods": pods, "--hub-secret": hub_secret, "--release": release}
        for option in (option for option, value in of_clusters.items() if value):
            raise CliError(f"{option}: does not apply to the backend {state.backend}; remove the option")
    elif site_file is not None:  # as in the chart's hook
        as_pod = not (kubeconfig or context)
        state = AgentState(
            site=load(site_file),
            backend="kubernetes",
            state_dir=None,
            kubeconfig=kubeconfig,
            namespace=namespace,
            context=context,
            as_pod=as_pod,
        )
    else:
        agent = find_agent("kubernetes", None, kubeconfig, namespace, context)
        state = AgentState(
            site=agent.site,
            backend="kubernetes",
            state_dir=None,
            kubeconfig=kubeconfig,
            namespace=agent.namespace,
            context=context,
        )
    deadline = time.monotonic() + timeout
    order = UninstallOrder(
        deadline=deadline,
        say=click.echo,
        remark=partial(click.echo, err=True),
        deployment=deployment,
        pods=pods,
        release=release,
    )
    replace(state, hub_secret=hub_secret).act(lambda workloads: workloads.uninstall(order))


def with_cluster[Result](
    kubeconfig: Path | None, context: str | None, work: Callable[[kube.Kube], Awaitable[Result]], *, as_kubectl: bool
) -> Result:
    """Runs ``work`` with a connection to the silo's own cluster.

    Args:
        as_kubectl: Whether to default to kubectl's kubeconfig rather than to the pod's service account.

    Raises:
        CliError: For errors of the login, the API server or the backend, and for timeouts.
    """

    async def run() -> Result:
        if kubeconfig or context or as_kubectl:
            silo = kube.Kube.from_kubeconfig(kubeconfig or default_kubeconfig(), context)
        else:
            silo = kube.Kube.in_cluster()
        try:
            return await work(silo)
        finally:
            await silo.close()

    try:
        return asyncio.run(run())
    except (AccessError, TimeoutError, BackendError) as error:
        raise CliError(str(error)) from None
    except kube.ApiError as error:
        raise CliError(f"the silo's API server: {error}") from None
