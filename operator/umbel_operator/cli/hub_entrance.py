"""``umbel hub entrance``: the process that the hub's chart runs at the hub's one address."""

import asyncio
from pathlib import Path

import click

from umbel.cli.addresses import host_and_port
from umbel.errors import CliError
from umbel_operator.cli.chart_version import CHART_VERSION
from umbel_operator.cli.options import CONTEXT, KUBECONFIG_OR_POD
from umbel_operator.kube import Kube
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs
from umbel_operator.service.stopping import until_stopped


@click.command("entrance")
@KUBECONFIG_OR_POD
@CONTEXT
@click.option("--listen", default="0.0.0.0:8443", show_default=True, help="Address for the silos' WebSockets.")
@click.option("--http", default="0.0.0.0:8080", show_default=True, help="Address of /healthz, /readyz and /metrics.")
@click.option("--join", required=True, metavar="HOST:PORT", help="Address of the operator's --entrance-join.")
@click.option(
    "--tls",
    type=click.Path(path_type=Path),
    metavar="FOLDER",
    help="Folder with tls.crt and tls.key. Default: plain HTTP, for an ingress that terminates TLS.",
)
@click.option(
    "--proxies",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    help="How many of the hub's proxies add to X-Forwarded-For. Used to rate-limit callers that have not joined.",
)
@CHART_VERSION
def entrance_command(
    kubeconfig: Path | None, context: str | None, listen: str, http: str, join: str, tls: Path | None, proxies: int
) -> None:
    """Run the entrance, the hub's gateway for silos.

    Silos reach the join service, the API server and their jobs' servers through the entrance.
    """
    from umbel_operator.hub.entrance.main import EntranceSettings, serve

    addresses = host_and_port("--listen", listen), host_and_port("--http", http), host_and_port("--join", join)
    logs.set_up()
    try:
        kube = Kube.given_or_in_cluster(kubeconfig, context)
        asyncio.run(until_stopped(serve(kube, EntranceSettings(*addresses, tls, proxies))))
    except AccessError as error:
        raise CliError(str(error)) from None
    except OSError as error:
        raise CliError(f"--listen {listen}, --http {http}: {error.strerror}; choose other addresses") from None
