"""The agent's heartbeat: a Lease that tells the hub that the agent is alive, and what its silo offers.

A silo has one agent, because two would replace each other's certificates. The one that was started last takes over the
Lease. The other notices this at its next heartbeat, and waits until the Lease is free.
"""

import asyncio
import datetime
import json
import time
from collections.abc import Iterable
from typing import Any

from umbel_operator import kube
from umbel_operator.api import names
from umbel_operator.kube.kubeconfig import AccessError

LEASE = names.AGENT
ANNOTATION = names.AGENT_REPORT
BEAT_SECONDS = 10.0
LEASE_SECONDS = 40
MAX_DATASET_NAMES = 256


def lease(
    namespace: str,
    holder: str,
    version: str,
    backend: str,
    datasets: Iterable[str],
    now: float,
    seen: str = "",
    max_clients: int | None = None,
    pauses: bool = False,
) -> dict[str, Any]:
    """Returns the Lease object for one heartbeat.

    Args:
        seen: The Lease's resource version after this agent's last heartbeat. The API server answers 409 if somebody has
            written the Lease since.
    """
    report: dict[str, Any] = {"version": version, "backend": backend, "datasets": sorted(datasets)[:MAX_DATASET_NAMES]}
    if max_clients is not None:
        report["maxClients"] = max_clients
    if pauses:
        report["pauses"] = True
    moment = datetime.datetime.fromtimestamp(now, datetime.UTC)
    return {
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {
            "name": LEASE,
            "namespace": namespace,
            "labels": {names.MANAGED_BY: "umbel", names.COMPONENT: "agent"},
            "annotations": {ANNOTATION: json.dumps(report, separators=(",", ":"))},
            **({"resourceVersion": seen} if seen else {}),
        },
        "spec": {
            "holderIdentity": holder,
            "leaseDurationSeconds": LEASE_SECONDS,
            "renewTime": moment.strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
        },
    }


async def read(hub: kube.Kube, namespace: str) -> tuple[str, str]:
    """Returns the holder of the Lease, and when it was renewed; "" if there is none. An agent may write its Lease but
    not read it, so this is a patch that changes nothing."""
    spec = ((await hub.patch(kube.LEASE, LEASE, namespace, {})) or {}).get("spec") or {}
    return spec.get("holderIdentity") or "", spec.get("renewTime") or ""


async def wait_until_free(hub: kube.Kube, namespace: str) -> None:
    """Returns when the holder of the Lease has not renewed it for `LEASE_SECONDS`, by this machine's clock."""
    last_beat = None
    unchanged_since = time.monotonic()
    while time.monotonic() - unchanged_since < LEASE_SECONDS:
        await asyncio.sleep(BEAT_SECONDS)
        try:
            beat = await read(hub, namespace)
        except kube.ApiError, AccessError:
            beat = None  # whether the other agent is alive is not known
        if beat is None or beat != last_beat:
            last_beat = beat
            unchanged_since = time.monotonic()
