"""``umbel agent outlet``: the process that the silo's chart runs if the hub has an entrance."""

import asyncio
from pathlib import Path

import click

from umbel.cli.addresses import host_and_port
from umbel.errors import CliError
from umbel_operator.agent.outlet import cluster
from umbel_operator.agent.storage.membership import SecretStore
from umbel_operator.cli.chart_version import CHART_VERSION
from umbel_operator.cli.options import CONTEXT
from umbel_operator.kube import Kube
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs
from umbel_operator.service.stopping import until_stopped


@click.command("outlet")
@click.option("--silo", required=True, metavar="NAME", help="The silo whose clients may connect.")
@click.option("--hub-secret", required=True, metavar="NAME", help="Secret with the agent's access to the hub.")
@click.option("--listen", default="0.0.0.0:8443", show_default=True, help="Address for the clients.")
@click.option("--http", default="0.0.0.0:8080", show_default=True, help="Address of /healthz.")
@click.option(
    "--kubeconfig",
    type=click.Path(path_type=Path),
    help="Kubeconfig for the silo's own cluster. Default: the pod's service account.",
)
@CONTEXT
@click.option(
    "--namespace", default="", help="The agent's namespace. Default: the kubeconfig's namespace, or the pod's."
)
@CHART_VERSION
def outlet_command(
    silo: str, hub_secret: str, listen: str, http: str, kubeconfig: Path | None, context: str | None, namespace: str
) -> None:
    """Run the outlet, which relays client traffic to the hub.

    The outlet connects the clients' pods to their jobs' servers through the hub's entrance.
    """
    addresses = host_and_port("--listen", listen), host_and_port("--http", http)

    async def work() -> None:
        api = Kube.given_or_in_cluster(kubeconfig, context)
        try:
            here = namespace or api.access.namespace
            await cluster.serve(api, here, silo, SecretStore(api, here, hub_secret), *addresses)
        finally:
            await api.close()

    logs.set_up()
    try:
        asyncio.run(until_stopped(work()))
    except AccessError as error:
        raise CliError(str(error)) from None
    except OSError as error:
        raise CliError(f"--listen {listen}, --http {http}: {error.strerror}; choose other addresses") from None
