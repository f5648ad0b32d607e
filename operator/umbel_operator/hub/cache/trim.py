"""Reduces an object of the API server to what the cache keeps of it. Pure.

The cache keeps the fields that a reconcile looks at, and a digest of the rest. An object that this process has not
applied itself is kept with all its content until a reconcile has compared it with what the job needs.
"""

import contextlib
import json
import zlib
from collections.abc import Collection, Mapping
from sys import intern
from typing import Any

from umbel.common.contracts import log_levels
from umbel.status.decoder import find_exact_reason, find_lacking_resources
from umbel_operator.api import common_labels, names, placement, pod_defaults
from umbel_operator.api.digest import CONTENT, STORED, WHOLE, AppliedDigest, stored
from umbel_operator.hub.observed import Key, Object, Observed, key, with_written

METADATA = (
    *("name", "namespace", "uid", "resourceVersion"),
    *("creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"),
)
FIELDS: Mapping[str, Mapping[str, tuple[str, ...]]] = {
    "Service": {"spec": ("clusterIP", "ports", "loadBalancerClass"), "status": ("loadBalancer",)},
    "Pod": {"spec": ("nodeName",), "status": ("containerStatuses", "conditions", "phase", "reason", "message")},
    "TLSRoute": {"status": ("parents",)},
    "ConfigMap": {"data": ("job.json", log_levels.FILE)},
    "Secret": {"data": ("tls.crt", "tls.key", "ca.crt")},
    "FederatedClient": {
        "spec": ("silo", "certificate", "pausing"),
        "status": (
            "certificateRequest",
            "conditions",
            "failure",
            "finalModel",
            "pause",
            "exactReason",
            "lackingResources",
        ),
    },
}


def trimmed(live: Object, compare: bool = False) -> dict[str, Any]:
    """Returns the fields to keep; with ``compare`` also the whole content, for a reconcile to compare."""
    meta = live["metadata"]
    found: dict[str, Any] = {"apiVersion": live["apiVersion"], "kind": live["kind"], STORED: stored(live)}
    found["metadata"] = {name: meta[name] for name in METADATA if name in meta}
    digest = (meta.get("annotations") or {}).get(names.DIGEST)
    if digest is not None:
        notes = (placement.PIN, pod_defaults.MARKER, common_labels.ANNOTATION, common_labels.POD_ANNOTATION)
        kept = (names.DIGEST, *notes)
        found["metadata"]["annotations"] = {name: text for name, text in meta["annotations"].items() if name in kept}
    for section, wanted in FIELDS.get(live["kind"], {}).items():
        whole = live.get(section) or {}
        found[section] = {name: whole[name] for name in wanted if name in whole} if isinstance(whole, dict) else whole
    if live["kind"] == "FederatedClient":
        with contextlib.suppress(AttributeError, KeyError, TypeError):  # the reconcile reports a malformed status
            found["status"]["conditions"] = [_condition(entry) for entry in found["status"]["conditions"]]
    if compare:
        found[WHOLE] = {section: live[section] for section in CONTENT if section in live}
    return found


def with_settled(observed: Observed, settled: Collection[Key], applied: dict[Key, AppliedDigest]) -> Observed:
    """Drops the content of the ``settled`` objects, which a reconcile found to be as they should be, and adds them to
    ``applied``, as if this process had applied them."""
    both = [*observed.objects.values(), *observed.clients.values()]
    found = [live for live in both if WHOLE in live and key(live) in settled]
    for live in found:
        applied[key(live)] = AppliedDigest(live["metadata"]["annotations"][names.DIGEST], stored(live))
    return with_written(observed, map(trimmed, found)) if found else observed


def compressed(clients: Mapping[str, Object]) -> bytes:
    """Compresses the FederatedClients to about a tenth of their size. In a large hub they are most of the cache."""
    return zlib.compress(json.dumps(clients).encode(), 1)


def decompressed(text: bytes) -> dict[str, Object]:
    return dict(json.loads(zlib.decompress(text)))


def resource_version(obj: Object) -> int:
    """The object's resource version, 0 if it is not known. Versions are comparable numbers:
    https://kubernetes.io/docs/reference/using-api/api-concepts"""
    text = obj["metadata"].get("resourceVersion") or "0"
    return int(text) if text.isdecimal() else 0


def _condition(entry: Mapping[str, Any]) -> dict[str, str]:
    """Returns the condition without its message. Its strings are interned, because thousands of clients share
    them."""
    # compat(0.11): only the message says what a client waits for.
    reason, message = entry.get("reason", ""), entry.get("message", "")
    tells_more = find_lacking_resources(reason, message) or find_exact_reason(reason, message) != reason
    kept = ("type", "status", "reason", *(["message"] if tells_more else ()))
    return {name: intern(entry[name]) for name in kept if name in entry}
