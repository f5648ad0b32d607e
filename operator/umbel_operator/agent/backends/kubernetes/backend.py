"""Runs clients as Deployments in the silo's cluster."""

import asyncio
import base64
import contextlib
import os
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from dataclasses import replace
from typing import Any

from umbel.status import reasons
from umbel_operator import kube
from umbel_operator.agent.backends.kubernetes import abandoned_snapshots, datasets, diagnosis, manifests, ownership
from umbel_operator.agent.backends.kubernetes.actions import (
    ApplyObject,
    CreateKeySecret,
    CreatePod,
    DeleteObject,
    SetAnnotations,
    SetLabels,
)
from umbel_operator.agent.backends.kubernetes.client_placement import find_placement
from umbel_operator.agent.backends.kubernetes.disruption_log import DisruptionLog
from umbel_operator.agent.backends.kubernetes.path_check import AgentImage
from umbel_operator.agent.backends.kubernetes.pod_client import ClusterObjects, PodClient, job_uid
from umbel_operator.agent.backends.kubernetes.pod_start import has_setup_fault, read_start_log
from umbel_operator.agent.confinement.in_pod import probe_warning
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.settings.site_datasets import SiteDataset
from umbel_operator.agent.values import identity, queue_time
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.federatedclient import (
    CLIENT,
    HUB,
    JOB,
    JOB_NAMESPACE,
    JOB_UID,
    SILO,
    FederatedClient,
    JobReference,
)
from umbel_operator.agent.values.plan import ClientPlan, Object
from umbel_operator.agent.values.snapshot_state import SNAPSHOT_OF
from umbel_operator.api.names import AGENT_MANAGER, RETAINED, short_hash
from umbel_operator.api.placement import Placement
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

KINDS = {kind.kind: kind for kind in (kube.DEPLOYMENT, kube.SECRET, kube.NETWORK_POLICY, kube.PVC, kube.POD)}

AGENTS = "app.kubernetes.io/name=umbel-agent"
REFUSED_BY_POLICY = (400, 403, 422)  # the statuses with which admission refuses an object


class KubernetesBackend:
    """The backend that runs each client as a Deployment.

    Args:
        namespace: The namespace in which all objects are created. Several agents may share it. Each agent sees only the
            objects of its silo, and never removes an object that is labelled with another hub.
        hub_secret: The Secret with the agent's access to its hub, if there is one.
        image: The agent's own image, if known.
        owner: The name of the chart's ConfigMap, whose deletion ends the clients; "" for an agent without a chart.
        labels: The chart's common labels. ``api`` adds them to each object, and the backend to the pods' templates.

    Attributes:
        hub: The value of the hub label, once it is known.
    """

    name = "kubernetes"

    def __init__(
        self,
        api: kube.Kube,
        namespace: str,
        silo: str,
        hub_secret: str = "",
        image: AgentImage | None = None,
        *,
        owner: str = "",
        labels: Mapping[str, str] | None = None,
    ) -> None:
        self._owner_name = owner
        self._common_labels = labels or {}
        self._image = image
        self._api = api
        self._namespace = namespace
        self._silo = silo
        self.hub = short_hash(hub_secret) if hub_secret else ""
        # By client. A pod that is deleted shows its last message only for a moment, which a list would miss.
        self._watched_rounds: dict[str, dict[str, str]] = {}
        self._disruptions = DisruptionLog()
        self._probe_warnings: dict[str, str] = {}  # by client, so that each is logged once

    async def observe(self, name: str, client: FederatedClient | None, site: SiteFile) -> PodClient:
        selector = f"{SILO}={self._silo},{CLIENT}={name}"
        kinds = (kube.DEPLOYMENT, kube.SECRET, kube.NETWORK_POLICY, kube.PVC, kube.POD)
        lists = [self._api.list(kind, self._namespace, selector=selector) for kind in kinds]
        dataset = site.datasets.get(client.dataset) if client else None
        lists.append(self._volume(dataset.volume_claim if dataset else None))
        deployments, secrets, policies, volumes, pods, data_claims = map(tuple, await _translated(_gather(lists)))
        snapshots = await _translated(self._snapshot_objects(name, expected=bool(dataset and dataset.database)))
        lasting = (obj for obj in snapshots if obj["kind"] != kube.POD.kind)
        foreign = await self._foreign_jobs(name, client, [*deployments, *secrets, *policies, *volumes, *lasting])
        if client is not None and any(job_uid(obj) in foreign for obj in (*deployments, *secrets, *policies)):
            remedy = "give the hubs different trust domains, or delete the objects left by a previous agent"
            logs.warning(f"another agent's client has this name: {remedy}", client=name)
            message = "the silo has another client with this name; see the agent's log"
            raise BackendError(reasons.SILO_REFUSES, message, temporary=False)
        self._log_probe_warning(name, pods)
        if client is not None:
            await self._record_queue_time(client.job.uid, volumes, pods)
        starting = bool(pods) and not diagnosis.running(pods)
        missing = dataset is not None and starting and await self._secret_missing(name, dataset)
        objects = ClusterObjects(
            deployments=deployments,
            secrets=secrets,
            network_policies=policies,
            volumes=volumes,
            pods=pods,
            dataset_volume=next(iter(data_claims), None),
            secret_missing=missing,
            has_setup_fault=await _translated(has_setup_fault(self._api, diagnosis.newest(pods), time.time())),
            start_log=await _translated(read_start_log(self._api, diagnosis.newest(pods))),
            last_evicted=self._disruptions.last_evicted(name),
            common_labels=self._common_labels,
        )
        objects = replace(objects, watched_rounds=self._watched_rounds.get(name, {}), snapshots=tuple(snapshots))
        if client is None and not (deployments or policies or pods):
            self._watched_rounds.pop(name, None)
            self._disruptions.forget(name)
        if client is not None and site.network.outlet is not None:
            objects = replace(objects, outlet=await self._outlet(site.network.outlet))
        if client is not None and client.continues is not None:
            objects = replace(objects, earlier_volume=await self._state_volume(client.continues))
        objects = objects.without(foreign)
        if client is not None and dataset is not None:
            objects = replace(objects, placement=await self._find_placement(client, dataset, objects))
        holder = objects.placement.leaving_holder
        self._disruptions.note_lost_nodes(name, [*pods, dict(holder)] if holder else pods, time.time())
        await self._adopt_client(objects, site)
        return PodClient(client, site, objects, self._namespace, self._image)

    async def _find_placement(
        self, client: FederatedClient, dataset: SiteDataset, objects: ClusterObjects
    ) -> Placement:
        claims = [manifests.volume_name(client), objects.earlier_volume, *dataset.claims]
        finding = find_placement(
            self._api, self._namespace, client, claims=claims, deployments=objects.deployments, pods=objects.pods
        )
        return await _translated(finding)

    async def _find_owner(self) -> Object | None:
        """Returns the reference to the clients' owner, or None if there is none now. Raises ApiError or AccessError."""
        if not self._owner_name:
            return None
        return ownership.owner_reference(await self._api.metadata(kube.CONFIG_MAP, self._owner_name, self._namespace))

    async def _adopt_client(self, objects: ClusterObjects, site: SiteFile) -> None:
        """Gives a client's existing objects the owner and the labels. A running pod keeps its labels."""
        runs = any(map(ownership.is_alive, objects.pods))
        pod_labels = {name: value for name, value in self._common_labels.items() if name not in site.pods.labels}
        lasting = [*objects.deployments, *objects.secrets, *objects.network_policies, *objects.volumes]
        lasting += [obj for obj in objects.snapshots if obj["kind"] != kube.POD.kind]
        owner = await _translated(self._find_owner()) if objects.deployments else None
        await self._adopt(lasting, owner, pod_labels={} if runs else pod_labels)

    async def _adopt(self, objects: Iterable[Object], owner: Object | None, *, pod_labels: Mapping[str, str]) -> None:
        """A refusal is only logged, because it must not keep the agent from stopping a client."""
        for obj in objects:
            patch = ownership.adoption_patch(obj, owner, self._common_labels, pod_labels=pod_labels)
            if patch is None:
                continue
            kind, name = obj["kind"], obj["metadata"]["name"]
            try:
                await self._api.patch(KINDS[kind], name, self._namespace, patch)
            except (kube.ApiError, AccessError) as error:
                logs.warning("the owner and the common labels were not set", kind=kind, name=name, error=str(error))

    async def _watch_owner(self) -> None:
        """Hands the clients to the owner at the agent's start and when the owner is recreated, even without a hub."""
        events = self._api.watch(kube.CONFIG_MAP, self._namespace, name=self._owner_name, metadata_only=True)
        async for change, obj in events:
            if change in ("LISTED", "ADDED"):
                selector = f"{SILO}={self._silo},{CLIENT}"
                deployments = await _translated(self._api.list(kube.DEPLOYMENT, self._namespace, selector=selector))
                owner = ownership.owner_reference(obj["metadata"])
                await self._adopt(filter(self._is_ours, deployments), owner, pod_labels={})

    async def _with_owner(self, obj: Object) -> Object:
        """Returns the object as it is written, with its labels and its owner.

        Raises:
            BackendError: If it would start a pod while the owner is missing.
        """
        owner = await self._find_owner() if obj["kind"] in ownership.OWNED_KINDS else None
        if self._owner_name and owner is None and ownership.starts_pod(obj):
            logs.warning(
                "clients cannot start while the chart's ConfigMap is missing; restore it", name=self._owner_name
            )
            message = "an object of the silo's chart is missing; see the agent's log for its name"
            raise BackendError(reasons.SILO_REFUSES, message, temporary=True)
        return ownership.with_owner(ownership.with_pod_labels(self._labelled(obj), self._common_labels), owner)

    async def _record_queue_time(self, job: str, volumes: Iterable[Object], pods: Iterable[Object]) -> None:
        """Adds the newest pod's wait to an annotation of the state volume, which outlives the job's pods."""
        volume = next((obj["metadata"] for obj in volumes if job_uid(obj) == job), None)
        pod = diagnosis.newest(obj for obj in pods if job_uid(obj) == job)
        if volume is None or pod is None:
            return
        stored = queue_time.QueueTime.parse((volume.get("annotations") or {}).get(queue_time.ANNOTATION, ""))
        updated = queue_time.add_wait(stored, diagnosis.queue_wait(pod), time.time())
        if updated is not None:
            body = {"metadata": {"annotations": {queue_time.ANNOTATION: updated.text()}}}
            with contextlib.suppress(kube.ApiError, AccessError):  # the next observation tries again
                await self._api.patch(kube.PVC, volume["name"], self._namespace, body)

    def _log_probe_warning(self, name: str, pods: Iterable[Object]) -> None:
        logged = self._probe_warnings.pop(name, "")
        warning = max((probe_warning(pod.get("status") or {}) for pod in pods), default="")
        if warning:
            self._probe_warnings[name] = warning
            if warning != logged:
                logs.warning("part of a client's dataset is missing", client=name, error=warning)

    async def _foreign_jobs(self, name: str, client: FederatedClient | None, objects: list[Object]) -> set[str]:
        """Returns the uids of another hub's jobs that have a client of this name. Objects of the client's own job are
        never foreign: they get the label of the agent that runs them now."""
        foreign = set()
        for obj in objects:
            if self._is_ours(obj):
                continue
            if client is None or job_uid(obj) != client.job.uid:
                foreign.add(job_uid(obj))
            else:
                labels = {"metadata": {"labels": {HUB: self.hub}}}
                await _translated(self._api.patch(KINDS[obj["kind"]], obj["metadata"]["name"], self._namespace, labels))
                logs.info("took over", kind=obj["kind"], client=name)
        return foreign

    async def _snapshot_objects(self, client: str, *, expected: bool) -> list[Object]:
        """A snapshot's claim outlives its other objects. So a client without a database costs only one call."""
        selector = f"{SILO}={self._silo},{SNAPSHOT_OF}={client}"
        objects = await self._api.list(kube.PVC, self._namespace, selector=selector)
        for kind in (kube.POD, kube.NETWORK_POLICY) if objects or expected else ():
            objects += await self._api.list(kind, self._namespace, selector=selector)
        return objects

    async def _outlet(self, name: str) -> manifests.Outlet | None:
        outlet = manifests.Outlet.of(await _translated(self._api.get(kube.SERVICE, name, self._namespace)))
        if outlet is None:
            logs.warning("network.outlet does not refer to a Service with a cluster IP; reinstall the chart", name=name)
        return outlet

    async def _state_volume(self, job: JobReference) -> str:
        """Returns the name of the claim with the state that a job has left; "" if there is none."""
        selector = f"{SILO}={self._silo},{CLIENT},{JOB}={job.name},{JOB_NAMESPACE}={job.namespace},{JOB_UID}={job.uid}"
        claims = await _translated(self._api.list(kube.PVC, self._namespace, selector=selector))
        usable = (
            obj["metadata"] for obj in claims if self._is_ours(obj) and "deletionTimestamp" not in obj["metadata"]
        )
        return next((str(obj["name"]) for obj in usable), "")

    async def _secret_missing(self, client: str, dataset: SiteDataset) -> bool:
        for name, keys in datasets.secrets(dataset).items():
            secret = await _translated(self._api.get(kube.SECRET, name, self._namespace))
            fault = datasets.secret_fault(name, self._namespace, keys, secret)
            if fault:
                logs.warning(fault, client=client)
                return True
        return False

    async def _volume(self, claim: str | None) -> list[Object]:
        volume = await self._api.get(kube.PVC, claim, self._namespace) if claim else None
        return [volume] if volume else []

    async def execute(self, plan: ClientPlan) -> None:
        for action in plan.actions:
            await _translated(self._carry_out(action))

    async def known(self) -> set[str]:
        """Leaves out clients of which only retained state is left, or a pod that is ending by itself."""
        return {_client_of(obj["metadata"]["labels"]) for obj in await self._objects() if self._is_ours(obj)}

    async def foreign(self) -> set[str]:
        """Returns the names of another hub's clients, which an agent of the same namespace runs."""
        return {_client_of(obj["metadata"]["labels"]) for obj in await self._objects() if not self._is_ours(obj)}

    async def _objects(self) -> list[Object]:
        kinds = (kube.DEPLOYMENT, kube.SECRET, kube.NETWORK_POLICY, kube.PVC)
        lists = [self._api.list(kind, self._namespace, selector=f"{SILO}={self._silo},{CLIENT}") for kind in kinds]
        lists.append(self._api.list(kube.PVC, self._namespace, selector=f"{SILO}={self._silo},{SNAPSHOT_OF}"))
        by_kind = await _translated(_gather(lists))
        return [obj for items in by_kind for obj in items if RETAINED not in obj["metadata"]["labels"]]

    def _is_ours(self, obj: Object) -> bool:
        """Whether an object belongs to this agent's hub. One without the hub's label does, because earlier versions did
        not set it."""
        return not self.hub or obj["metadata"]["labels"].get(HUB, self.hub) == self.hub

    def _labelled(self, obj: Object) -> Object:
        """Adds the hub's label after the digest was computed, so that the label does not restart a running client."""
        metadata = obj["metadata"]
        labels = {**metadata["labels"], **({HUB: self.hub} if self.hub else {})}
        return {**obj, "metadata": {**metadata, "labels": labels}}

    async def count_trials(self) -> int:
        return await _translated(count_trial_pods(self._api, self._namespace, self._silo))

    async def remove_abandoned_snapshots(self) -> None:
        await _translated(abandoned_snapshots.remove_in_cluster(self._api, self._namespace, self._silo, time.time()))

    async def watch(self, changed: Callable[[str], None]) -> None:
        watches = [self._watch(kind, changed) for kind in (kube.DEPLOYMENT, kube.POD)]
        await _gather([*watches, self._watch_owner()] if self._owner_name else watches)

    async def _watch(self, kind: kube.Kind, changed: Callable[[str], None]) -> None:
        async for _, obj in self._api.watch(kind, self._namespace, selector=f"{SILO}={self._silo},{CLIENT}"):
            if obj:
                name = (obj["metadata"].get("labels") or {}).get(CLIENT)
                if name:
                    rounds_before = self._watched_rounds.get(name)
                    if kind == kube.POD:
                        self._disruptions.note_pod(name, obj)
                        rounds = diagnosis.rounds_until_stopped([obj], rounds_before)
                        if rounds:
                            self._watched_rounds[name] = rounds
                    changed(name)

    async def _carry_out(self, action: object) -> None:
        match action:
            case ApplyObject(obj):
                await self._apply(obj)
            case CreateKeySecret(secret):
                await self._make_key(secret)
            case DeleteObject(kind, name, uid):
                if await self._api.delete(KINDS[kind], name, self._namespace, uid=uid):
                    logs.info("deleted", kind=kind, name=name)
            case CreatePod(pod):
                await self._api.create(await self._with_owner(pod))
            case SetAnnotations(kind, name, values):
                await self._api.patch(KINDS[kind], name, self._namespace, {"metadata": {"annotations": dict(values)}})
            case SetLabels(kind, name, labels):
                body: Object = {"metadata": {"labels": dict(labels)}}
                await self._api.patch(KINDS[kind], name, self._namespace, body)
                logs.info("labelled", kind=kind, name=name)

    async def _check_owner(self, obj: Object) -> None:
        """Checks that no object of this name belongs to somebody else. Such an object is never overwritten.

        Raises:
            BackendError: If the name is taken.
        """
        kind = obj["kind"]
        name = obj["metadata"]["name"]
        labels = await self._api.labels(KINDS[kind], name, self._namespace)
        if labels is None or _client_of(labels) == _client_of(obj["metadata"]["labels"]):
            return
        logs.warning("not written, because it does not belong to this agent; delete or rename it", kind=kind, name=name)
        message = f"the silo has another {kind} with the name that the client needs; see the agent's log for its name"
        raise BackendError(reasons.SILO_REFUSES, message, temporary=False)

    async def _apply(self, obj: Object) -> None:
        """If a policy of the cluster refuses to scale a client down, its Deployment is deleted, so that it ends."""
        await self._check_owner(obj)
        kind = obj["kind"]
        name = obj["metadata"]["name"]
        complete = await self._with_owner(obj)
        try:
            await self._api.apply(complete, manager=AGENT_MANAGER)
        except kube.ApiError as error:
            if kind != kube.DEPLOYMENT.kind or obj["spec"]["replicas"] or error.status not in REFUSED_BY_POLICY:
                raise
            await self._api.delete(kube.DEPLOYMENT, name, self._namespace)
            logs.warning("deleted, because it cannot be scaled down", kind=kind, name=name, error=error.message)
        else:
            logs.info("applied", kind=kind, name=name)

    async def _make_key(self, secret: Object) -> None:
        key = base64.b64encode(identity.new_key()).decode()
        try:
            await self._api.create({**self._labelled(secret), "data": {"tls.key": key}})
        except kube.ApiError as error:
            if error.status != 409 or error.reason != "AlreadyExists":
                raise
            await self._check_owner(secret)
        else:
            logs.info("created a key", kind="Secret", name=secret["metadata"]["name"])


def _client_of(labels: dict[str, str]) -> str:
    """Returns the name of the client for which an object with these labels was made."""
    return labels.get(CLIENT) or labels.get(SNAPSHOT_OF, "")


async def _translated[T](call: Awaitable[T]) -> T:
    """Translates the API server's errors for the hub. The original error is written to the agent's log."""
    try:
        return await call
    except AccessError as error:
        logs.warning("the silo's cluster cannot be reached", error=str(error))
        raise BackendError(
            reasons.SILO_UNREACHABLE, "the agent has no access to the silo's cluster", temporary=True
        ) from None
    except kube.ApiError as error:
        logs.warning("the silo's cluster returned an error", status=error.status, error=error.message)
        if error.status == 403 and "exceeded quota" in error.message:
            message = "an object would exceed a quota in the silo's cluster; see the agent's log for its name"
            raise BackendError(reasons.QUOTA_USED_UP, message, temporary=False) from None
        if error.status in (401, 403):
            message = f"the agent lacks a required permission in the silo's cluster ({error.status})"
            raise BackendError(reasons.SILO_FORBIDS, message, temporary=False) from None
        if error.temporary:
            message = "the silo's cluster is not responding to the agent"
            raise BackendError(reasons.SILO_UNREACHABLE, message, temporary=True) from None
        message = f"the silo's cluster rejected an object ({error.status} {error.reason}); see the agent's log"
        raise BackendError(reasons.SILO_REFUSES, message, temporary=False) from None


async def find_agent_image(api: kube.Kube, namespace: str) -> AgentImage | None:
    """Returns the image of the chart's agent, or else the one that this process's environment names."""
    for deployment in await api.list(kube.DEPLOYMENT, namespace, selector=AGENTS):
        variables = deployment["spec"]["template"]["spec"]["containers"][0].get("env") or ()
        return AgentImage.of({variable["name"]: variable.get("value", "") for variable in variables})
    return AgentImage.of(os.environ)


async def count_trial_pods(api: kube.Kube, namespace: str, silo: str) -> int:
    """Returns how many pods of `umbel agent try` have not ended. Raises ApiError or AccessError."""
    pods = await api.list(kube.POD, namespace, selector=f"{manifests.TRIAL_OF}={silo}")
    return sum((pod.get("status") or {}).get("phase") not in ("Succeeded", "Failed") for pod in pods)


async def _gather[T](calls: list[Coroutine[Any, Any, T]]) -> list[T]:
    """Runs the calls concurrently. The first error cancels the others and is raised."""
    tasks = [asyncio.ensure_future(call) for call in calls]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
