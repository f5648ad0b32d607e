"""Invites a silo: makes what its agent needs at the hub, and a token that admits one agent."""

import asyncio
import os
import secrets
import time
from base64 import b64encode
from pathlib import Path
from typing import Any

import click

from umbel.errors import CliError
from umbel_operator.api import joining, names
from umbel_operator.api.conditions import timestamp
from umbel_operator.api.joining import Bundle
from umbel_operator.cli.output import writing
from umbel_operator.hub.join import address, decisions
from umbel_operator.hub.join.decisions import JoinInvitation
from umbel_operator.kube import (
    CONFIG_MAP,
    FEDERATED_CLIENT,
    LEASE,
    ROLE_BINDING,
    SERVICE_ACCOUNT,
    SILO,
    ApiError,
    Kube,
    silo_access,
)
from umbel_operator.kube.kube import MERGE

MANAGER = "umbel-silo-invite"
TOKEN_BYTES = 16
LIFE_SECONDS = 86_400.0
PATIENCE = 30.0  # seconds; a hub that was just installed announces its join service within a few
POLL_SECONDS = 1.0

# The API server remembers for 10 s that a token was valid. RBAC permissions go by the account's name, which stays the
# same.
TOKEN_CACHE_SECONDS = 12.0


async def invite(kube: Kube, silo: str, namespace: str, url: str, now: float) -> Bundle:
    """Creates an invitation for a silo.

    An earlier invitation of this silo becomes invalid, and an agent that has joined or was added loses its access.

    Raises:
        CliError: If the hub cannot invite the silo at this address.
        ApiError: If a request fails.
    """
    published = await _published(kube, namespace)
    entrance = published[address.URL]
    if url.startswith("https://") and joining.is_entrance(entrance) and _place(url) == _place(entrance):
        raise CliError(f"--hub-url {url}: that is the hub's entrance; remove the option, or use {entrance}")
    token = secrets.token_urlsafe(TOKEN_BYTES)
    expires = now + LIFE_SECONDS
    known = await kube.get(SILO, silo) is not None
    await silo_access.make_silo(kube, silo, manager=MANAGER)
    await kube.apply(_secret(silo, JoinInvitation(joining.hashed(token), expires)), manager=MANAGER)
    invited = {"metadata": {"annotations": {names.INVITED_UNTIL: timestamp(expires)}}}
    await kube.patch(SILO, silo, None, invited)
    if known:
        await revoke(kube, silo)
    await silo_access.make_account(kube, silo, manager=MANAGER, renews_itself=False)
    return Bundle(
        silo=silo,
        url=url.rstrip("/") or published[address.URL],
        trust_domain=published[address.TRUST_DOMAIN],
        authorities=published[address.AUTHORITIES],
        token=token,
        expires=timestamp(expires),
    )


def _place(url: str) -> str:
    """Returns the host, and the port unless it is 443."""
    return url.partition("://")[2].partition("/")[0].lower().removesuffix(":443")


async def _published(kube: Kube, namespace: str) -> dict[str, str]:
    """Returns where silos join. Raises CliError if the hub does not announce that in time."""
    end = time.monotonic() + PATIENCE
    waits = False
    while not (found := await kube.get(CONFIG_MAP, address.NAME, namespace) or {}).get("data"):
        if time.monotonic() > end:
            raise CliError(
                f"the hub has no join service: ConfigMap {address.NAME} in namespace {namespace} has no address; set "
                "join.enabled=true in the hub's chart (--join of `umbel hub run`), or give the silo a kubeconfig "
                "with `umbel silo add`"
            )
        if not waits:
            click.echo(f"waiting up to {PATIENCE:.0f} s for the hub to publish its join address", err=True)
        waits = True
        await asyncio.sleep(POLL_SECONDS)
    return dict(found["data"])


def write(path: Path, text: str) -> None:
    """Writes a file that only its owner can read. Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.exists() and not os.access(path, os.W_OK):
        raise PermissionError(13, "cannot be written", str(path))
    with writing(path, 0o600) as file:
        file.write(text.encode())


def _secret(silo: str, invitation: JoinInvitation) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": decisions.SECRET,
            "namespace": names.silo_namespace(silo),
            "labels": {names.MANAGED_BY: "umbel"},
        },
        "data": {key: b64encode(text.encode()).decode() for key, text in invitation.data().items()},
    }


async def revoke(kube: Kube, silo: str) -> None:
    """Revokes the access of a silo's present agent: its tokens, and the certificates of its clients.

    Call it when the agent's key is no longer registered, and make the silo's account again afterwards. May be
    repeated. Raises ApiError.
    """
    namespace = names.silo_namespace(silo)
    await kube.delete(ROLE_BINDING, names.AGENT, namespace)
    await kube.delete(SERVICE_ACCOUNT, names.AGENT, namespace)
    await _withdraw_requests(kube, namespace)
    click.echo(
        f"{silo}: waiting {TOKEN_CACHE_SECONDS:.0f} s until the API server rejects the silo's earlier tokens", err=True
    )
    await asyncio.sleep(TOKEN_CACHE_SECONDS)
    await _withdraw_requests(kube, namespace)  # a write may have been under way the first time
    await kube.delete(LEASE, names.AGENT, namespace)


async def _withdraw_requests(kube: Kube, namespace: str) -> None:
    """Removes the clients' certificate requests. Servers admit only the key of such a request, so this locks the
    clients out."""
    for client in await kube.list(FEDERATED_CLIENT, namespace, metadata_only=True):
        path = FEDERATED_CLIENT.path(namespace, client["metadata"]["name"]) + "/status"
        try:
            await kube.request("PATCH", path, body={"status": {"certificateRequest": None}}, content_type=MERGE)
        except ApiError as error:
            if error.status != 404:
                raise
