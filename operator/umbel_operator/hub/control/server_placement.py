"""Finds the node on which a server's pod has to run, because other pods have attached its claims there."""

import time

from umbel_operator.api import names, placement
from umbel_operator.api.conditions import seconds
from umbel_operator.api.placement import Placement
from umbel_operator.hub.observed import Object, Observed
from umbel_operator.hub.planning import earlier_job, server_pod
from umbel_operator.kube import POD, Kube, shared_claims
from umbel_operator.kube.volume_reader import MODEL_READER

USUAL_START_SECONDS = 30.0


async def find_placement(kube: Kube, job: Object, observed: Observed) -> Placement:
    """Makes no request for a server that runs, or that starts in the usual time without an earlier job's volume.

    Raises:
        ApiError: If a request fails.
    """
    meta = job["metadata"]
    server = names.server(meta["name"])
    pin = placement.pin_of(observed.objects.get(("StatefulSet", meta["namespace"], server)))
    pod = observed.pod
    if pod is not None and placement.is_leaving(pod):
        pod = None
    if not placement.can_move(pod) or (pod is None and not server_pod.is_expected(job)):
        return Placement(pin)
    earlier = earlier_job.volume_name(job, observed)
    is_late = pod is not None and time.time() > seconds(pod["metadata"]["creationTimestamp"]) + USUAL_START_SECONDS
    if not (earlier or pin or is_late):
        return Placement()
    if pod is not None:  # the cache keeps too little of it
        pod = await kube.get(POD, f"{server}-0", meta["namespace"])
        if not placement.can_move(pod):
            return Placement(pin)
    users = await shared_claims.find_users(
        kube,
        meta["namespace"],
        [names.model_volume(meta["name"], names.job_uid(job)), *filter(None, [earlier])],
        is_own=lambda other: other["metadata"]["name"] == f"{server}-0",
        is_pinned=bool(pin),
        selector="" if earlier else f"{names.COMPONENT}={MODEL_READER}",
    )
    return placement.place(pod, pin, users)
