"""Keeps a certificate of the hub's CA for the entrance's host name, for a hub whose platform provides none."""

from __future__ import annotations

import asyncio
import time
from base64 import b64encode
from urllib.parse import urlsplit

from umbel.wire import pki
from umbel_operator import logs, names
from umbel_operator.access import AccessError
from umbel_operator.hub.ca.signing import HubCA
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import ApiError, Kube

SECRET = "umbel-entrance-tls"
AGAIN_SECONDS, LOOK_SECONDS = 5.0, 600.0


async def keep(kube: Kube, settings: HubSettings, ca: HubCA) -> None:
    """Runs forever. Renews the certificate in time, and when the CA changes."""
    while True:
        version = ca.version
        certificate, key = ca.for_entrance(urlsplit(settings.entrance).hostname or "")
        secret = {
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/tls",
            "metadata": {"name": SECRET, "namespace": settings.namespace, "labels": {names.MANAGED_BY: "umbel"}},
            "data": {"tls.crt": b64encode(certificate).decode(), "tls.key": b64encode(key).decode()},
        }
        try:
            await kube.apply(secret, manager=names.HUB_MANAGER)
        except (ApiError, AccessError) as error:
            logs.warning("the entrance's certificate was not stored", error=str(error))
            await asyncio.sleep(AGAIN_SECONDS)
            continue
        while ca.version == version and (left := pki.renewal(certificate) - time.time()) > 0:
            await ca.changed(version, min(left, LOOK_SECONDS))
