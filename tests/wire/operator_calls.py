"""Calls a server's admin port as its operator."""

from typing import Any

import aiohttp

from umbel.wire import pki, tls

from .deployment import SERVER_NAME, Deployment

OPERATOR = pki.operator_id("umbel.local")


async def call(server: Deployment, method: str, path: str, body: Any = None) -> Any:
    """Calls the admin port as an operator of 0.7.0 does."""
    context = tls.client_context(server.authority.issue(server.folder / "earlier", OPERATOR))
    async with (
        aiohttp.ClientSession(raise_for_status=True) as http,
        http.request(
            method, server.endpoints["admin"] + path, json=body, ssl=context, server_hostname=SERVER_NAME
        ) as answer,
    ):
        return await answer.json(content_type=None)
