"""Keeps a certificate of the hub's CA for the entrance's host name, for a hub whose platform provides none."""

import time
from base64 import b64decode, b64encode
from urllib.parse import urlsplit

from cryptography import x509

from umbel.wire import pki
from umbel_operator.api import names
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import SECRET as SECRET_KIND
from umbel_operator.kube import SERVICE, ApiError, Kube, Object
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

SECRET = "umbel-entrance-tls"
OWNER = "umbel-entrance"  # the chart's Service, with which Kubernetes deletes the Secret
CERT_MANAGER = "cert-manager.io/certificate-name"  # an annotation of each Secret that it has issued
NOT_OURS = "something else manages the entrance's Secret, so the operator does not renew it"
AGAIN_SECONDS = 5.0
POLL_SECONDS = 600.0


async def keep(kube: Kube, settings: HubSettings, ca: HubCA) -> None:
    """Runs forever. Renews the certificate in time, and when the CA changes."""
    while True:
        version = ca.version
        certificate, key = ca.for_entrance(urlsplit(settings.entrance).hostname or "")
        due = max(pki.renewal(certificate), time.time() + AGAIN_SECONDS)
        while ca.version == version and (left := due - time.time()) > 0:
            try:
                if not await store(kube, settings.namespace, certificate, key):
                    logs.info(NOT_OURS, name=SECRET)
            except (ApiError, AccessError) as error:
                logs.warning("the entrance's certificate was not stored", error=str(error))
                left = AGAIN_SECONDS
            await ca.changed(version, min(left, POLL_SECONDS))


async def store(kube: Kube, namespace: str, certificate: bytes, key: bytes) -> bool:
    """Returns False, and writes nothing, if something else manages the Secret. Raises ApiError or AccessError."""
    live = await kube.get(SECRET_KIND, SECRET, namespace)
    if live is not None and not _is_ours(live):
        return False
    metadata: dict[str, object] = {"name": SECRET, "namespace": namespace, "labels": {names.MANAGED_BY: "umbel"}}
    service = await kube.get(SERVICE, OWNER, namespace)
    if service is not None:
        owner = {"apiVersion": "v1", "kind": "Service", "name": OWNER, "uid": service["metadata"]["uid"]}
        metadata["ownerReferences"] = [owner]
    if live is not None:
        metadata["resourceVersion"] = live["metadata"]["resourceVersion"]
    data = {"tls.crt": b64encode(certificate).decode(), "tls.key": b64encode(key).decode()}
    secret = {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls", "metadata": metadata, "data": data}
    await kube.apply(secret, manager=names.HUB_MANAGER, force=live is not None)
    return True


def _is_ours(secret: Object) -> bool:
    """Returns whether Umbel created this TLS Secret.

    It goes by the content, because a Secret that was restored from a backup has another field manager.
    """
    labels = secret["metadata"].get("labels") or {}
    annotations = secret["metadata"].get("annotations") or {}
    if labels.get(names.MANAGED_BY) != "umbel" or CERT_MANAGER in annotations:
        return False
    try:
        identities = pki.names_in(b64decode(secret["data"]["tls.crt"]), x509.UniformResourceIdentifier)
    except KeyError, ValueError:
        return False
    return any(identity.endswith("/entrance") for identity in identities)
