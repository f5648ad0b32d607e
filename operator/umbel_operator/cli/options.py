"""What the commands for the hub have in common: the options for its API server, and errors in one line."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import click

from umbel.errors import CliError
from umbel_operator.cli.hub_labels import find_hub_labels
from umbel_operator.kube import ApiError, Kube
from umbel_operator.kube.kubeconfig import AccessError, default_kubeconfig

KUBECONFIG = click.option(
    "--kubeconfig", type=click.Path(path_type=Path), help="Kubeconfig for the hub. Default: the one that kubectl uses."
)
KUBECONFIG_OR_POD = click.option(
    "--kubeconfig",
    type=click.Path(path_type=Path),
    help="Kubeconfig for the hub. Default: the pod's service account; with --context, the one that kubectl uses.",
)
CONTEXT = click.option("--context", help="Context of the kubeconfig. Default: the current one.")


def with_hub[Result](
    kubeconfig: Path | None, context: str | None, work: Callable[[Kube], Awaitable[Result]], *, or_pod: bool = False
) -> Result:
    """Runs ``work`` with a connection to the hub.

    Args:
        or_pod: Whether to default to the pod's service account. Set it for a command with `KUBECONFIG_OR_POD`.

    Raises:
        CliError: For errors of the API server or the kubeconfig, and if the command has connected to another server
            before.
    """

    async def run() -> Result:
        if or_pod:
            kube = Kube.given_or_in_cluster(kubeconfig, context)
        else:
            kube = Kube.from_kubeconfig(kubeconfig or default_kubeconfig(), context)
        kube.find_labels = find_hub_labels
        try:
            server = kube.access.server
            if click.get_current_context().meta.setdefault(__name__, server) != server:
                raise CliError(f"the kubeconfig has changed, and now points to {server}; nothing was deleted")
            return await work(kube)
        finally:
            await kube.close()

    try:
        return asyncio.run(run())
    except AccessError as error:
        raise CliError(str(error)) from None
    except ApiError as error:
        raise CliError(f"the hub's API server: {error}") from None
