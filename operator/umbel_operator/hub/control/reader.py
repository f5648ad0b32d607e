"""Reads a job's state from the API server.

Every object is read by its name, because the cost of that does not grow with the number of jobs. Only stale parts are
read; the rest is taken over from the state that was read before.
"""

import asyncio
import time
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from umbel_operator.api import names
from umbel_operator.api.conditions import find, seconds
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.cache.staleness import ClientName, Stale
from umbel_operator.hub.cache.trim import trimmed
from umbel_operator.hub.control.server_placement import find_placement
from umbel_operator.hub.manifests.second_transport import second_transport
from umbel_operator.hub.observed import Key, Object, Observed, Occupant, RetainedVolume, key
from umbel_operator.hub.planning import earlier_job, server_pod
from umbel_operator.hub.planning.job_stage import recorded_outcome
from umbel_operator.hub.planning.nodes import addresses
from umbel_operator.hub.planning.ownership import belongs, occupant
from umbel_operator.kube import (
    CONFIG_MAP,
    EARLIER_TLS_ROUTE,
    EVENT,
    FEDERATED_CLIENT,
    FEDERATED_JOB,
    GATEWAY,
    KINDS,
    NETWORK_POLICY,
    NODE,
    POD,
    PVC,
    SECRET,
    SERVICE,
    SERVICE_ACCOUNT,
    STATEFUL_SET,
    TLS_ROUTE,
    ApiError,
    Kind,
    Kube,
)


class ApiReader:
    """The reader of a job's objects from the API server. Every method raises ApiError."""

    def __init__(self, kube: Kube) -> None:
        self._kube = kube

    async def read(
        self, job: Object, before: Observed, stale: Stale, known: Iterable[ClientName], applied: Container[Key]
    ) -> Observed:
        """Returns ``before`` with its stale parts read again.

        Args:
            known: All FederatedClients of the job.
            applied: The objects that this process has applied. All other objects are returned whole, so that a
                reconcile can compare them.
        """
        wanted = sorted(known if stale.clients is None else stale.clients)
        route = await self._route_version(job) if stale.objects else before.route_version
        read = await asyncio.gather(
            self._objects(job, route, applied) if stale.objects else _unchanged((before.objects, before.occupants)),
            self._pod(job) if stale.pod else _unchanged((before.pod, before.pod_node_lost, before.pod_refused)),
            self._gateway(job) if stale.objects else _unchanged(before.gateway),
            self._node_addresses(job) if stale.objects else _unchanged(before.addresses),
            self._clients(job, wanted, applied),
        )
        earlier = (before.earlier_job, before.earlier_volume, before.retained)
        if stale.objects:
            earlier = await self._earlier(job)
        (objects, occupants), (pod, lost, refused), gateway, node_addresses, fresh_clients = read
        scaled_down = (pod is None and await self._is_scaled_down(job)) if stale.pod else before.scaled_down
        clients = before.clients
        if stale.clients is None:
            clients = fresh_clients
        elif wanted:
            read_again = {name for _, name in wanted}
            clients = {**{name: item for name, item in clients.items() if name not in read_again}, **fresh_clients}
        observed = Observed(
            objects=objects,
            pod=pod,
            pod_node_lost=lost,
            gateway=gateway,
            route_version=route,
            clients=clients,
            addresses=node_addresses,
            occupants=occupants,
            pod_refused=refused,
            scaled_down=scaled_down,
            earlier_job=earlier[0],
            earlier_volume=earlier[1],
            retained=earlier[2],
            placement=before.placement,
        )
        if stale.pod or stale.objects:
            return replace(observed, placement=await find_placement(self._kube, job, observed))
        return observed

    async def list_clients(self, job: Object) -> Sequence[Object]:
        """Returns the metadata of all FederatedClients of a job that is being deleted. They are listed at the API
        server, because the watches may not have reported those that were made a moment ago."""
        selector = f"{names.JOB_UID}={names.job_uid(job)}"
        return await self._kube.list(FEDERATED_CLIENT, selector=selector, metadata_only=True)

    # ---- objects

    async def _objects(
        self, job: Object, route_version: str, applied: Container[Key]
    ) -> tuple[dict[Key, Object], dict[Key, Occupant]]:
        """Returns the objects of the job in its namespace, and other objects that have a name which the job needs."""
        meta = job["metadata"]
        server = names.server(meta["name"])
        admin = names.admin(meta["name"])
        wanted = [(kind, server) for kind in (SERVICE, NETWORK_POLICY, SERVICE_ACCOUNT, CONFIG_MAP, STATEFUL_SET)]
        wanted += [(SERVICE, admin), (SECRET, names.server_tls(meta["name"]))]
        wanted.append((PVC, names.model_volume(meta["name"], names.job_uid(job))))
        if route_version:
            route = KINDS[route_version, TLS_ROUTE.kind]
            wanted.append((route, server))
            transport = second_transport(job)
            if transport:
                wanted.append((route, names.second_route(meta["name"], transport)))
        reads = (self._get(kind, name, meta["namespace"]) for kind, name in wanted)
        found = [item for item in await asyncio.gather(*reads) if item is not None]
        owned: dict[Key, Object] = {
            key(item): trimmed(item, key(item) not in applied) for item in found if belongs(item, names.job_uid(job))
        }
        return owned, {key(item): occupant(item, job) for item in found if key(item) not in owned}

    async def _earlier(self, job: Object) -> tuple[Object | None, bool, RetainedVolume]:
        """Returns the job that this one continues, whether its model volume exists, and what it has left if it was
        deleted. Once that job is recorded in the status, only the volume's existence is read."""
        name = job["spec"].get("continueFrom")
        namespace = job["metadata"]["namespace"]
        found = None
        record = read_summary(job).continues
        if not name or (record is None and recorded_outcome(read_summary(job))):
            return None, False, RetainedVolume()
        if record is not None:
            uid = record.uid
        elif (found := await self._job(name, namespace)) is not None:
            uid = names.job_uid(found)
        else:
            retained = await self._retained_volume(name, namespace)
            return None, retained.claim is not None, retained
        volume = await self._get_owned(PVC, names.model_volume(name, uid), namespace, uid)
        return found, volume is not None and "deletionTimestamp" not in volume["metadata"], RetainedVolume()

    async def _retained_volume(self, name: str, namespace: str) -> RetainedVolume:
        """Looks for the model volume of the deleted job ``name``, and for a server that may still write to it."""
        selector = f"{names.COMPONENT}=model,{names.JOB}={name}"
        claims = await self._kube.list(PVC, namespace, selector=selector, metadata_only=True)
        claim = earlier_job.newest_volume(name, [item["metadata"] for item in claims])
        if claim is None:
            return RetainedVolume()
        uid = earlier_job.uid_of(claim)
        server = names.server(name)
        # The StatefulSet is read first, because it could create a pod after the pod was found missing.
        stateful_set = await self._get_owned(STATEFUL_SET, server, namespace, uid)
        if stateful_set is not None and stateful_set["spec"].get("replicas"):
            return RetainedVolume(claim, f"StatefulSet {server}")
        pod = await self._get_owned(POD, f"{server}-0", namespace, uid)
        return RetainedVolume(claim, "" if pod is None else f"Pod {server}-0")

    async def _job(self, name: str, namespace: str) -> Object | None:
        """Finds a job in the list of jobs, because the operator has permission to list jobs but not to get them."""
        wanted = {"fieldSelector": f"metadata.name={name}"}
        listed = await self._kube.request("GET", FEDERATED_JOB.path(namespace), params=wanted)
        return next(iter(listed["items"]), None)

    async def _clients(self, job: Object, wanted: Iterable[ClientName], applied: Container[Key]) -> dict[str, Object]:
        uid = names.job_uid(job)
        reads = (self._get_owned(FEDERATED_CLIENT, name, namespace, uid) for namespace, name in wanted)
        found = [item for item in await asyncio.gather(*reads) if item is not None]
        return {item["metadata"]["name"]: trimmed(item, key(item) not in applied) for item in found}

    async def _get_owned(self, kind: Kind, name: str, namespace: str, uid: str) -> Object | None:
        """Returns None if the object does not exist or does not belong to this job."""
        live = await self._get(kind, name, namespace)
        return live if live is not None and belongs(live, uid) else None

    async def _get(self, kind: Kind, name: str, namespace: str) -> Object | None:
        live = await self._kube.get(kind, name, namespace)
        return None if live is None else {**live, "apiVersion": kind.api_version, "kind": kind.kind}

    # ---- the server's pod

    async def _pod(self, job: Object) -> tuple[Object | None, float | None, str]:
        """Returns the pod, since when its node does not answer, and why the API server refuses to make a pod."""
        meta = job["metadata"]
        pod = await self._get_owned(POD, f"{names.server(meta['name'])}-0", meta["namespace"], names.job_uid(job))
        if pod is None:
            return None, None, await self._pod_refusal(job)
        return trimmed(pod), await self._node_lost(pod), ""

    async def _is_scaled_down(self, job: Object) -> bool:
        """Whether somebody else has scaled the server to zero. The hub's uninstallation does too, but it also removes
        the digest."""
        if not server_pod.was_scaled_up(job):
            return False
        meta = job["metadata"]
        live = await self._get_owned(STATEFUL_SET, names.server(meta["name"]), meta["namespace"], names.job_uid(job))
        if live is None or live["spec"].get("replicas"):
            return False
        return names.DIGEST in (live["metadata"].get("annotations") or {})

    async def _pod_refusal(self, job: Object) -> str:
        """Returns why the server's pod cannot be made. A StatefulSet reports this only in Events."""
        if not server_pod.is_expected(job):
            return ""
        meta = job["metadata"]
        about = {"involvedObject.kind": "StatefulSet", "involvedObject.name": names.server(meta["name"])}
        wanted = ",".join(f"{field}={value}" for field, value in {**about, "reason": "FailedCreate"}.items())
        response = await self._kube.request("GET", EVENT.path(meta["namespace"]), params={"fieldSelector": wanted})
        events = [event for event in response["items"] if _event_time(event) >= meta.get("creationTimestamp", "")]
        last = max(events, key=_event_time, default={"message": ""})
        return str(last["message"]).rpartition(" error: ")[2]

    async def _node_lost(self, pod: Object) -> float | None:
        """Returns the Unix time since when the pod's node does not answer; None if it answers."""
        if not server_pod.may_be_lost(pod):
            return None
        node = await self._kube.get(NODE, pod["spec"]["nodeName"])
        if node is None:
            return seconds(pod["metadata"].get("deletionTimestamp") or pod["metadata"]["creationTimestamp"])
        ready = find((node.get("status") or {}).get("conditions"), "Ready")
        return seconds(ready["lastTransitionTime"]) if ready.get("status") == "Unknown" else None

    # ---- what the server's address depends on

    async def _gateway(self, job: Object) -> Object | None:
        reference = _expose(job).get("gatewayRef")
        if not reference:
            return None
        return await self._kube.get(
            GATEWAY, reference["name"], reference.get("namespace", job["metadata"]["namespace"])
        )

    async def _route_version(self, job: Object) -> str:
        """Returns the version of TLSRoute that the API server has; "" if it has none, or if the job is not exposed by a
        Gateway. The standard channel of the Gateway API has v1 since release 1.5; before, the experimental channel had
        v1alpha2."""
        if _expose(job).get("type") == "Gateway":
            for kind in (TLS_ROUTE, EARLIER_TLS_ROUTE):
                if await self._is_served(kind):
                    return kind.api_version
        return ""

    async def _is_served(self, kind: Kind) -> bool:
        try:
            served = await self._kube.request("GET", f"/apis/{kind.api_version}")
        except ApiError as error:
            if error.status != 404:
                raise
            return False
        return any(resource["name"] == kind.plural for resource in served["resources"])

    async def _node_addresses(self, job: Object) -> tuple[str, ...]:
        """Returns the addresses of the hub's nodes if the server is exposed by a port of the nodes."""
        expose = _expose(job)
        if expose.get("type") != "NodePort" or expose.get("host"):
            return ()
        endpoint = read_summary(job).endpoint
        return addresses(await self._kube.list(NODE), endpoint, time.time())


def _event_time(event: Object) -> str:
    return str(event.get("lastTimestamp") or event.get("eventTime") or event["metadata"]["creationTimestamp"])


async def _unchanged[T](value: T) -> T:
    return value


def _expose(job: Object) -> Mapping[str, Any]:
    return (job["spec"].get("server") or {}).get("expose") or {}
