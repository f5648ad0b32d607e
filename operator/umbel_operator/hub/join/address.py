"""The ConfigMap that says where silos join and which CAs they trust. `umbel silo invite` reads it."""

import asyncio
from typing import Any

from umbel_operator.api import names
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.settings import HubSettings, JoinSettings
from umbel_operator.kube import CONFIG_MAP, ApiError, Kube
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

NAME = "umbel-join"  # a ConfigMap of the operator's namespace
URL = "url"
TRUST_DOMAIN = "trustDomain"
AUTHORITIES = "authorities"
AGAIN_SECONDS = 5.0
POLL_SECONDS = 600.0


async def keep(kube: Kube, settings: HubSettings, joining: JoinSettings, ca: HubCA) -> None:
    """Runs forever. Writes the ConfigMap again when the CA changes."""
    while True:
        version = ca.version
        try:
            await kube.apply(config_map(settings, joining, ca.bundle), manager=names.HUB_MANAGER)
            wait = POLL_SECONDS
        except (ApiError, AccessError) as error:
            logs.warning("the address of the join service was not published", error=str(error))
            wait = AGAIN_SECONDS
            await asyncio.sleep(AGAIN_SECONDS)
        await ca.changed(version, wait)


async def withdraw(kube: Kube, settings: HubSettings) -> None:
    """Empties the ConfigMap if an earlier operator had a join service and this one has none; otherwise administrators
    would make invitations that nobody answers. Like `keep`, it never returns."""
    while True:
        try:
            found = await kube.get(CONFIG_MAP, NAME, settings.namespace)
            if found is not None and found.get("data"):
                await kube.patch(CONFIG_MAP, NAME, settings.namespace, {"data": None})
            await asyncio.Event().wait()
        except (ApiError, AccessError) as error:
            logs.warning("the old address of the join service was not removed", error=str(error))
            await asyncio.sleep(AGAIN_SECONDS)


def config_map(settings: HubSettings, joining: JoinSettings, bundle: str) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": NAME, "namespace": settings.namespace, "labels": {names.MANAGED_BY: "umbel"}},
        "data": {URL: settings.entrance or joining.url, TRUST_DOMAIN: settings.trust_domain, AUTHORITIES: bundle},
    }
