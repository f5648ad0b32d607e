"""The ConfigMap in which a scheduled backup records its time and its keys, and the metrics that follow from it.

The chart creates the ConfigMap along with the schedule. The operator only reads it.
"""

import asyncio
import hashlib
import json
from collections.abc import Iterable

from umbel_operator.api import names
from umbel_operator.api.conditions import find, seconds
from umbel_operator.hub.backups.content import HubBackup
from umbel_operator.hub.ca import rotation
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.join.api import JOINED
from umbel_operator.hub.observed import Object
from umbel_operator.hub.silos.silo_registry import SiloRegistry
from umbel_operator.kube import CONFIG_MAP, ApiError, Kube
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs
from umbel_operator.service.metrics import HubMetrics

NAME = "umbel-backup"
TIME = "time"
KEYS = "keys"
POLL_SECONDS = 60.0


async def write(kube: Kube, namespace: str, backup: HubBackup) -> None:
    """Records a backup that is on disk, if the hub has a schedule. Raises ApiError."""
    bundle = rotation.keys_of(backup.authority).ca().bundle.decode()
    data = {TIME: backup.time, KEYS: digest_keys(bundle, backup.silos)}
    await kube.patch(CONFIG_MAP, NAME, namespace, {"data": data})


def digest_keys(bundle: str, silos: Iterable[Object]) -> str:
    """Returns a digest that changes with the CA, and whenever a silo is invited, joins or is removed."""
    members = sorted(
        (silo["metadata"]["name"], invited, _joined_at(silo))
        for silo in silos
        if (invited := (silo["metadata"].get("annotations") or {}).get(names.INVITED_UNTIL))
    )
    return hashlib.sha256(json.dumps([bundle, members]).encode()).hexdigest()


def _joined_at(silo: Object) -> str:
    return str(find((silo.get("status") or {}).get("conditions"), JOINED).get("lastTransitionTime", ""))


def gauges(record: Object | None, keys: str) -> tuple[float, bool]:
    """Returns the time of the newest backup, and whether the hub's ``keys`` have changed since.

    Until the first backup, the time is when the schedule was installed. Without a schedule, it is 0.
    """
    if record is None:
        return 0.0, False
    data = record.get("data") or {}
    return seconds(data.get(TIME) or record["metadata"]["creationTimestamp"]), data.get(KEYS) != keys


async def keep_gauges(kube: Kube, namespace: str, ca: HubCA, silos: SiloRegistry, metrics: HubMetrics) -> None:
    """Keeps the metrics of backups up to date, forever."""
    await silos.ready()
    while True:
        try:
            record = await kube.get(CONFIG_MAP, NAME, namespace)
            made, is_outdated = gauges(record, digest_keys(ca.bundle, silos.objects))
            metrics.backup_time.set(made)
            metrics.backup_outdated.set(is_outdated)
        except (ApiError, AccessError, ValueError) as error:
            logs.warning("the record of the newest backup was not read", error=str(error))
        await asyncio.sleep(POLL_SECONDS)
