"""Deletes the reading pods that killed commands, such as `umbel submit`, have left behind.

An idle reading pod exits by itself. Its object would stay, however, and keep the model volume from being deleted.
"""

import asyncio

from umbel_operator.api import names
from umbel_operator.api.conditions import seconds
from umbel_operator.api.scheduling import allowed_start_seconds
from umbel_operator.kube import POD, ApiError, Kube, Object
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.kube.volume_reader import MODEL_READER, POD_PREFIX, START_SECONDS, reader_state
from umbel_operator.service import logs

SWEEP_SECONDS = 60.0
PENDING_SECONDS = START_SECONDS + 30.0  # by then its command has given up


async def keep(kube: Kube) -> None:
    """Deletes abandoned reading pods at regular intervals, forever."""
    while True:
        await asyncio.sleep(SWEEP_SECONDS)
        try:
            await sweep(kube)
        except (ApiError, AccessError) as error:
            logs.warning("the reading pods could not be listed", error=str(error))


async def sweep(kube: Kube) -> None:
    """Deletes the reading pods that have ended or never started. Raises ApiError if they cannot be listed."""
    for pod in await kube.list(POD, selector=f"{names.MANAGED_BY}=umbel,{names.COMPONENT}={MODEL_READER}"):
        meta = pod["metadata"]
        if meta["name"].startswith(POD_PREFIX) and _is_abandoned(pod, kube.now()):
            try:
                await kube.delete(POD, meta["name"], meta["namespace"], uid=meta["uid"])
            except ApiError as error:  # one namespace must not stop the others
                logs.warning("a reading pod was not deleted", pod=meta["name"], error=str(error))


def _is_abandoned(pod: Object, now: float) -> bool:
    phase = (pod.get("status") or {}).get("phase")
    if phase == "Pending":
        return now - seconds(pod["metadata"]["creationTimestamp"]) > allowed_start_seconds(pod, PENDING_SECONDS)
    return phase in ("Succeeded", "Failed") or "terminated" in reader_state(pod)  # an injected sidecar may still run
