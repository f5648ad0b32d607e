"""Revokes the access of a silo's present agent: its tokens, and the certificates of its clients."""

from __future__ import annotations

import asyncio

import click

from umbel_operator import names
from umbel_operator.kube import FEDERATED_CLIENT, LEASE, MERGE, ROLE_BINDING, SERVICE_ACCOUNT, ApiError, Kube

# The API server remembers for 10 s that a token was valid. RBAC permissions go by the account's name, which stays the
# same.
TOKEN_CACHE_SECONDS = 12.0


async def revoke(kube: Kube, silo: str) -> None:
    """Call it when the agent's key is no longer registered, and make the silo's account again afterwards. May be
    repeated. Raises ApiError."""
    namespace = names.silo_namespace(silo)
    await kube.delete(ROLE_BINDING, names.AGENT, namespace)
    await kube.delete(SERVICE_ACCOUNT, names.AGENT, namespace)
    await _withdraw_requests(kube, namespace)
    click.echo(f"{silo}: waiting {TOKEN_CACHE_SECONDS:.0f} s until the API server refuses its earlier tokens", err=True)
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
