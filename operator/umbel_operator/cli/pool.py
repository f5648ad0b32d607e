"""``umbel pool``: fleets of devices that share one key."""

import re
from pathlib import Path

import click

from umbel.cli.options import OUT
from umbel.errors import CliError
from umbel.manifest.fields.scalars import LABEL
from umbel.wire import pki
from umbel_operator.api.conditions import timestamp
from umbel_operator.cli.hub_ca import ca_keys
from umbel_operator.cli.options import CONTEXT, KUBECONFIG, with_hub
from umbel_operator.cli.silo import NAMESPACE
from umbel_operator.hub.join import address
from umbel_operator.kube import CONFIG_MAP, Kube

DAYS = 365
MAX_NAME = 63


@click.group("pool")
def pool() -> None:
    """Manage the keys of device pools.

    A pool is a set of anonymous devices, such as phones, that connect when they are available.
    """


@pool.command("create")
@click.argument("name")
@click.option(
    *OUT, "output", required=True, type=click.Path(path_type=Path), help="Folder for tls.crt, tls.key and ca.crt."
)
@click.option(
    "--days",
    type=click.FloatRange(0, 3650, min_open=True),
    default=DAYS,
    show_default=True,
    help="Validity of the key, in days.",
)
@click.option("--ca", type=click.Path(path_type=Path), help="Without a hub: the folder with ca.crt and ca.key.")
@click.option(
    "--trust-domain",
    metavar="DOMAIN",
    help=f"With --ca: the trust domain of `umbel server`. Default: {pki.TRUST_DOMAIN}.",
)
@NAMESPACE
@KUBECONFIG
@CONTEXT
def create(
    name: str,
    output: Path,
    days: float,
    ca: Path | None,
    trust_domain: str | None,
    namespace: str,
    kubeconfig: Path | None,
    context: str | None,
) -> None:
    """Create or renew the key of a device pool.

    Devices use the key to take part in jobs that have spec.pool.name: NAME.

    Ship the three files with the app of the devices. Anyone who has the key can impersonate any number of devices. If
    it leaks, create a pool with another name, and use that in new jobs.

    If the folder has a key already, its certificate is renewed.
    """
    if len(name) > MAX_NAME or not re.fullmatch(LABEL, name):
        raise CliError(
            f"NAME: {name!r} is not a valid pool name; use at most {MAX_NAME} lowercase letters, digits and '-'"
        )
    if ca is not None:
        issuer = _own_ca(ca)
        domain = trust_domain or pki.TRUST_DOMAIN
    elif trust_domain:
        raise CliError("--trust-domain requires --ca; a hub has its own trust domain")
    else:
        issuer, domain = with_hub(kubeconfig, context, lambda kube: _ca(kube, namespace))
    try:
        issued = issuer.issue(output, pki.pool_id(domain, name), hours=24 * days)
    except (OSError, ValueError) as error:
        raise CliError(f"-o {output}: {error}") from None
    click.echo(f"{output}: the key of pool {name}, until {timestamp(pki.expires_at(issued.certificate))}")


def _own_ca(folder: Path) -> pki.Authority:
    try:
        return pki.Authority.load(folder)
    except (OSError, ValueError, TypeError) as error:  # TypeError: the key is encrypted
        raise CliError(f"--ca: {error}; specify a folder with ca.crt and an unencrypted ca.key") from None


async def _ca(kube: Kube, namespace: str) -> tuple[pki.Authority, str]:
    """Returns the hub's CA and its trust domain."""
    keys = (await ca_keys(kube, namespace))[1]
    published = (await kube.get(CONFIG_MAP, address.NAME, namespace) or {}).get("data") or {}
    return keys.ca(), published.get(address.TRUST_DOMAIN, pki.TRUST_DOMAIN)
