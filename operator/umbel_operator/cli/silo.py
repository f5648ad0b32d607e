"""``umbel silo``: the silos that take part in the federation."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import click
import yaml

from umbel.cli.options import OUT, add_alias
from umbel.errors import CliError
from umbel_operator.api import joining, names
from umbel_operator.cli import invitations
from umbel_operator.cli.ca_option import read_ca_bundle
from umbel_operator.cli.json_output import JSON, print_json
from umbel_operator.cli.options import CONTEXT, KUBECONFIG, with_hub
from umbel_operator.cli.silo_list import ListedSilo, SiloList
from umbel_operator.kube import FEDERATED_CLIENT, SERVICE_ACCOUNT, SILO, Kube, silo_access
from umbel_operator.kube import NAMESPACE as NAMESPACE_KIND

MANAGER = "umbel-silo-add"
NAMESPACE = click.option(
    "-n", "--namespace", default="umbel-system", show_default=True, help="The hub operator's own namespace."
)

POLL_SECONDS = 0.5


@click.group("silo")
def silo() -> None:
    """Invite, list, suspend and remove silos."""


@silo.command("invite")
@click.argument("name")
@click.option(
    "--hub-url",
    default="",
    help="URL at which this silo reaches the join service, or wss://host of the entrance. Default: the hub's setting.",
)
@click.option(*OUT, "output", type=click.Path(path_type=Path), help="File to write the bundle to. Default: print it.")
@NAMESPACE
@KUBECONFIG
@CONTEXT
def invite(
    name: str, hub_url: str, output: Path | None, namespace: str, kubeconfig: Path | None, context: str | None
) -> None:
    """Invite a silo and print its invitation bundle.

    The command creates the Silo, its namespace and an account that is limited to that namespace, unless they exist.
    Keep the bundle secret: its token lets one agent join, once, within 24 hours. Inviting a silo again revokes the key
    and the tokens of its earlier agent, and the certificates of that agent's clients.
    """
    if hub_url and not (hub_url.startswith("https://") or joining.is_entrance(hub_url)):
        raise CliError(f"--hub-url {hub_url}: use the form https://host:port, or wss://host for an entrance")
    _check_name(name)
    bundle = with_hub(kubeconfig, context, lambda kube: invitations.invite(kube, name, namespace, hub_url, time.time()))
    if output is None:
        click.echo(bundle.text(), nl=False)
        return
    try:
        invitations.write(output, bundle.text())
    except OSError as error:
        raise CliError(
            f"-o {output}: {error.strerror}; the invitation was created but not saved, so invite the silo again"
        ) from None
    click.echo(f"{output}: silo {name} may join with it, once, until {bundle.expires}")


@silo.command("list")
@JSON
@KUBECONFIG
@CONTEXT
def list_command(as_json: bool, kubeconfig: Path | None, context: str | None) -> None:
    """List silos with their state, backend, datasets and labels."""
    listed = SiloList([ListedSilo.of(item) for item in with_hub(kubeconfig, context, lambda kube: kube.list(SILO))])
    if as_json:
        print_json(listed)
    else:
        listed.print_table(time.time())


@silo.command("suspend")
@click.argument("name")
@KUBECONFIG
@CONTEXT
def suspend(name: str, kubeconfig: Path | None, context: str | None) -> None:
    """Exclude a silo from all jobs until it is resumed."""
    with_hub(kubeconfig, context, _set_suspended(name, True))


@silo.command("resume")
@click.argument("name")
@KUBECONFIG
@CONTEXT
def resume(name: str, kubeconfig: Path | None, context: str | None) -> None:
    """Resume a suspended silo."""
    with_hub(kubeconfig, context, _set_suspended(name, False))


@silo.command("remove")
@click.argument("name")
@click.option("--timeout", default=120.0, show_default=True, help="Seconds to wait until nothing is left at the hub.")
@KUBECONFIG
@CONTEXT
def remove(name: str, timeout: float, kubeconfig: Path | None, context: str | None) -> None:
    """Revoke a silo's access and remove it from the hub.

    Access is revoked immediately. The silo's objects on the hub are deleted afterwards.

    Its jobs continue if the other silos are a quorum, and wait otherwise. Its agent is notified, removes its clients
    and stops.
    """
    jobs = with_hub(kubeconfig, context, lambda kube: active_jobs(kube, name))
    left = with_hub(kubeconfig, context, lambda kube: remove_silo(kube, name, timeout))
    if jobs:
        remedy = "a job without a quorum waits until you add a silo to spec.silos or invite this one again"
        click.echo(f"{name}: has left {', '.join(jobs)}; {remedy}", err=True)
    if left:
        raise CliError(
            f"{name}: {left} still exists after {timeout:.0f} s; the silo's access is revoked, and cleanup continues"
        )


@silo.command("add")
@click.argument("name")
@click.option("--hub", "url", help="URL at which the silo reaches the hub's API, if it differs from the kubeconfig's.")
@click.option(
    "--hub-ca",
    "authorities",
    default="",
    metavar="FILE",
    help="CAs of --hub: a PEM file, or `system` for the public CAs. Default: the kubeconfig's.",
)
@KUBECONFIG
@CONTEXT
def add(name: str, url: str | None, authorities: str, kubeconfig: Path | None, context: str | None) -> None:
    """Add a silo and print a kubeconfig for its agent.

    Use this command if silos cannot reach the hub's join service.

    The command creates the Silo, its namespace and an account that is limited to that namespace, unless they exist. The
    token is valid for 24 hours, and the agent renews it. A silo that was offline for longer must be added again.
    """
    _check_name(name)
    trusted = read_ca_bundle("--hub-ca", authorities) if authorities else None
    click.echo(with_hub(kubeconfig, context, lambda kube: _add(kube, name, url, trusted)), nl=False)


def _check_name(name: str) -> None:
    fault = joining.silo_fault(name)
    if fault is not None:
        raise CliError(f"NAME: {fault}")


async def _add(kube: Kube, name: str, url: str | None, trusted: str | None) -> str:
    await silo_access.make(kube, name, manager=MANAGER, renews_itself=True)
    token = await silo_access.request_token(kube, names.silo_namespace(name))
    reach = kube.access
    authorities = reach.authorities if trusted is None else trusted
    config = silo_access.kubeconfig(name, url or reach.server, authorities, token)
    return yaml.safe_dump(config, sort_keys=False)


def _set_suspended(name: str, suspended: bool) -> Callable[[Kube], Awaitable[None]]:
    async def work(kube: Kube) -> None:
        if await kube.patch(SILO, name, None, {"spec": {"suspend": suspended}}) is None:
            raise CliError(f"silo {name!r} not found; `umbel silo list` shows the hub's silos")

    return work


add_alias(silo, "ls", "list")
add_alias(silo, "rm", "remove")


async def remove_silo(kube: Kube, name: str, patience: float) -> str:
    """Removes a silo from the hub: first its access, then everything else that the hub has of it.

    Returns what is still left after ``patience`` seconds, or "". May be repeated. Raises ApiError.
    """
    namespace = names.silo_namespace(name)
    removed = await kube.delete(SILO, name)
    # The tokens of the account become invalid with it, before the namespace is emptied.
    await kube.delete(SERVICE_ACCOUNT, names.AGENT, namespace)
    if not await kube.delete(NAMESPACE_KIND, namespace) and not removed:
        raise CliError(f"silo {name!r} not found; `umbel silo list` shows the hub's silos")
    end = time.monotonic() + patience
    while left := await _remaining(kube, name):
        if time.monotonic() > end:
            return left
        await asyncio.sleep(POLL_SECONDS)
    return ""


async def active_jobs(kube: Kube, name: str) -> list[str]:
    """Returns the silo's jobs that have not ended, as namespace/name. Raises ApiError."""
    specs = (client["spec"] for client in await kube.list(FEDERATED_CLIENT, names.silo_namespace(name)))
    return sorted(
        f"{spec['job']['namespace']}/{spec['job']['name']}" for spec in specs if spec["desiredState"] != "Finished"
    )


async def _remaining(kube: Kube, name: str) -> str:
    if await kube.get(SILO, name) is not None:
        return f"Silo {name}"
    namespace = names.silo_namespace(name)
    return f"namespace {namespace}" if await kube.get(NAMESPACE_KIND, namespace) is not None else ""
