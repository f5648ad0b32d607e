"""Finds the node on which a client's pod has to run, because other pods have attached its claims there."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from umbel_operator import kube
from umbel_operator.agent.backends.kubernetes import diagnosis
from umbel_operator.agent.values.federatedclient import CLIENT, SILO, FederatedClient
from umbel_operator.api import placement
from umbel_operator.api.conditions import find
from umbel_operator.api.placement import Placement
from umbel_operator.kube import Object, shared_claims
from umbel_operator.service import logs


async def find_placement(
    api: kube.Kube,
    namespace: str,
    client: FederatedClient,
    *,
    claims: Collection[str],
    deployments: Sequence[Object],
    pods: Iterable[Object],
) -> Placement:
    """Makes no request for a client that runs or is suspended. Raises ApiError or AccessError."""

    def is_own(pod: Object) -> bool:
        labels = pod["metadata"].get("labels") or {}
        return (labels.get(SILO), labels.get(CLIENT)) == (client.silo, client.name)

    pin = placement.pin_of(next(iter(deployments), None))
    pod = diagnosis.newest(pod for pod in pods if placement.is_active(pod) and not placement.is_leaving(pod))
    if client.desired == "Suspended" or not placement.can_move(pod):
        return Placement(pin)
    try:
        users = await shared_claims.find_users(api, namespace, claims, is_own=is_own, is_pinned=bool(pin))
    except kube.ApiError as error:
        if error.status != 403:
            raise
        # An error would also keep the agent from stopping the client.
        logs.warning("cannot tell where a shared claim is attached; allow the agent to list Events", client=client.name)
        return Placement()
    # A pod that waits for a claim is queued without a limit. So the scheduler first has to show that it fits on a
    # node at all. Until then it lacks resources like any other pod, for which the hub lets jobs take turns.
    if not pin and not (pod and pod["spec"].get("nodeName")):
        exclusive = users.exclusive if _lacks_only_exclusive_claim(pod) else frozenset()
        users = replace(users, attached=frozenset(), exclusive=exclusive)
    found = placement.place(pod, pin, users)
    if found.holder and found.node != pin:
        logs.info("moving the client, since another pod has its volume", client=client.name, name=found.holder)
    return found


def _lacks_only_exclusive_claim(pod: placement.Object | None) -> bool:
    """The scheduler names the first obstacle of each node, and checks taints and resources before access modes."""
    scheduled = find(((pod or {}).get("status") or {}).get("conditions"), "PodScheduled")
    return "ReadWriteOncePod" in scheduled.get("message", "")
