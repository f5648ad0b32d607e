"""One client in the silo's cluster, and the actions that it needs. Pure."""

import base64
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace

from umbel.status import reasons
from umbel_operator.agent.backends.kubernetes import disruptions, kueue, manifests
from umbel_operator.agent.backends.kubernetes.actions import ApplyObject, CreateKeySecret, DeleteObject, SetLabels
from umbel_operator.agent.backends.kubernetes.client_snapshot import ClientSnapshot, remove_snapshots
from umbel_operator.agent.backends.kubernetes.diagnosis import (
    diagnose,
    final_round,
    has_paused,
    last_messages,
    queued,
    rounds_until_stopped,
    running,
)
from umbel_operator.agent.backends.kubernetes.path_check import AgentImage, needs_other_image, with_path_check
from umbel_operator.agent.confinement.in_pod import with_probe
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.decisions.client_variables import shares_exceptions
from umbel_operator.agent.decisions.lifecycle import code_failed, rounds_sent
from umbel_operator.agent.decisions.routes import through_outlet
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values import identity
from umbel_operator.agent.values.federatedclient import JOB_UID, FederatedClient
from umbel_operator.agent.values.managed_client import GOING_SECONDS, Diagnosis, not_ready
from umbel_operator.agent.values.plan import Clocks, Draft, Object
from umbel_operator.agent.values.snapshot_state import SnapshotState, database_of, with_snapshot
from umbel_operator.api import pod_defaults
from umbel_operator.api.conditions import seconds
from umbel_operator.api.names import DIGEST, RETAINED, short_hash
from umbel_operator.api.placement import CHECK_SECONDS, Placement, pin_of, with_pin

OUTLET_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class ClusterObjects:
    """The Kubernetes objects of one client, including objects left by earlier jobs of the same name.

    Attributes:
        dataset_volume: The volume claim that the site file names for the client's dataset, or None if it does not
            exist.
        secret_missing: Whether a Secret of the dataset, or a key in that Secret, does not exist.
        has_setup_fault: Whether the newest pod cannot get its volumes or its network.
        start_log: See `pod_start.read_start_log`.
        earlier_volume: The claim with the state of the job that this job continues.
        watched_rounds: The `rounds_until_stopped` of the pods as the watch last showed them. The pods may be gone.
        last_evicted: The last evicted pod that the watch has shown. It may be gone too.
        outlet: The outlet that the site file names, if it exists.
        snapshots: The claims, pods and NetworkPolicies of the client's snapshots.
        common_labels: The chart's labels for every object.
    """

    deployments: tuple[Object, ...] = ()
    secrets: tuple[Object, ...] = ()
    network_policies: tuple[Object, ...] = ()
    volumes: tuple[Object, ...] = ()
    pods: tuple[Object, ...] = ()
    dataset_volume: Object | None = None
    secret_missing: bool = False
    has_setup_fault: bool = False
    start_log: str = ""
    earlier_volume: str = ""
    watched_rounds: Mapping[str, str] = field(default_factory=dict)
    last_evicted: Object | None = None
    outlet: manifests.Outlet | None = None
    snapshots: tuple[Object, ...] = ()
    placement: Placement = field(default_factory=Placement)
    common_labels: Mapping[str, str] = field(default_factory=dict)

    def without(self, jobs: Collection[str]) -> ClusterObjects:
        """Leaves out the objects of the jobs with these uids."""

        def of_other_jobs(objects: tuple[Object, ...]) -> tuple[Object, ...]:
            return tuple(obj for obj in objects if job_uid(obj) not in jobs)

        return replace(
            self,
            deployments=of_other_jobs(self.deployments),
            secrets=of_other_jobs(self.secrets),
            network_policies=of_other_jobs(self.network_policies),
            volumes=of_other_jobs(self.volumes),
            pods=of_other_jobs(self.pods),
            snapshots=of_other_jobs(self.snapshots),
            watched_rounds={uid: rounds for uid, rounds in self.watched_rounds.items() if uid not in jobs},
        )


class PodClient:
    """A `ManagedClient` that runs in a pod.

    Args:
        client: None if the FederatedClient was deleted.
        namespace: The namespace in which all objects are created.
        image: The agent's own image, if known.
    """

    def __init__(
        self,
        client: FederatedClient | None,
        site: SiteFile,
        objects: ClusterObjects,
        namespace: str,
        image: AgentImage | None = None,
    ) -> None:
        self._image = image
        self._client_if_present = client
        self._site = site
        self._objects = objects
        self._namespace = namespace
        self._snapshot: ClientSnapshot | None = None
        if client is not None and database_of(site, client.dataset) is not None:
            self._snapshot = ClientSnapshot(client, site, objects.snapshots, namespace, image, objects.common_labels)
            complete = self._snapshot.state.snapshot
            if complete is not None:
                location = {"volume_claim": self._snapshot.name, "sub_path": complete.file}
                self._site = with_snapshot(site, client.dataset, complete, **location)

    @property
    def _client(self) -> FederatedClient:
        """Only `stop` and `retain_or_remove_state` may be called if the FederatedClient is gone."""
        assert self._client_if_present is not None
        return self._client_if_present

    @property
    def key(self) -> identity.PrivateKey | None:
        secret = self._find_own(self._objects.secrets)
        try:
            return identity.load_key(base64.b64decode(((secret or {}).get("data") or {})["tls.key"]))
        except KeyError, ValueError:
            return None

    @property
    def first_started(self) -> float | None:
        """The state volume is made for the first start, and outlives all other objects."""
        created_at = ((self._find_own(self._objects.volumes) or {}).get("metadata") or {}).get("creationTimestamp")
        return seconds(created_at) if created_at else None

    @property
    def state_id(self) -> str:
        return str(((self._find_own(self._objects.volumes) or {}).get("metadata") or {}).get("uid", ""))

    @property
    def runs(self) -> bool:
        deployment = self._find_own(self._objects.deployments)
        return deployment is not None and bool(deployment["spec"].get("replicas") or manifests.pause_of(deployment))

    @property
    def pause(self) -> str:
        deployment = self._find_own(self._objects.deployments)
        if deployment is None:
            return ""
        return self._pause_of_pod() if deployment["spec"].get("replicas") else manifests.pause_of(deployment)

    @property
    def is_pending(self) -> bool:
        pods = self._objects.pods
        return bool(self._objects.deployments) and not (running(pods) or queued(pods) or self.pause)

    @property
    def final_round(self) -> int | None:
        return final_round(self._objects.pods, self._client.job.uid)

    @property
    def rounds_sent(self) -> str | None:
        reported = map(rounds_sent, last_messages(self._objects.pods, self._client.job.uid))
        return next((rounds for rounds in reported if rounds is not None), None)

    @property
    def rounds_until_stopped(self) -> Mapping[str, str]:
        return rounds_until_stopped(self._objects.pods, self._objects.watched_rounds)

    @property
    def code_failed(self) -> bool:
        return any(map(code_failed, last_messages(self._objects.pods, self._client.job.uid)))

    @property
    def has_remains(self) -> bool:
        objects = self._objects
        return bool(
            objects.deployments or objects.pods or objects.secrets or objects.network_policies or objects.snapshots
        )

    @property
    def snapshot_state(self) -> SnapshotState | None:
        return self._snapshot.state if self._snapshot is not None else None

    def take_snapshot(self, now: float, draft: Draft) -> None:
        if self._snapshot is not None:
            self._snapshot.take(now, draft)

    def remove_snapshots(self, draft: Draft) -> None:
        """Kubernetes keeps a deleted claim until the client's pod has ended."""
        remove_snapshots(self._objects.snapshots, draft)

    def remove_earlier_jobs(self, draft: Draft) -> None:
        remove_snapshots(self._snapshot.leftovers if self._snapshot is not None else self._objects.snapshots, draft)
        for volume in self._objects.volumes:
            if not self._is_own(volume):
                self._retain_or_delete(volume, draft)
        draft.actions += [
            _delete("Deployment", obj)
            for obj in self._objects.deployments
            if not self._is_own(obj) and "deletionTimestamp" not in obj["metadata"]
        ]

    def make_key(self, draft: Draft) -> None:
        if _is_terminating(self._objects.secrets):
            draft.recheck_in(GOING_SECONDS)
            return
        draft.actions += [_delete("Secret", secret) for secret in self._objects.secrets]
        draft.actions.append(CreateKeySecret(manifests.key_secret(self._client, self._namespace)))
        draft.recheck_in(0.0)

    def make_state(self, draft: Draft) -> None:
        self._ensure_volume(draft)

    def install(self, draft: Draft, privacy: str) -> None:
        client = self._client
        wanted = manifests.certificate_secret(client, self._namespace, client.certificate, client.authorities, privacy)
        secret = self._find_own(self._objects.secrets) or {}
        data = secret.get("data") or {}
        if _differs(wanted, secret) or any(data.get(name) != value for name, value in wanted["data"].items()):
            draft.actions.append(ApplyObject(wanted))

    def run(self, wanted: bool, draft: Draft) -> None:
        if wanted and self._pause_of_pod():  # the client in that pod never trains again, so the pod has to go first
            self.keep_paused(draft)
        else:
            self._write_objects(draft, wanted=wanted)
        if wanted and self._objects.placement.is_unsettled:  # no watch reports other pods to this client
            draft.recheck_in(CHECK_SECONDS)

    def keep_paused(self, draft: Draft) -> None:
        self._write_objects(draft, wanted=False, pause=self.pause)

    def _write_objects(self, draft: Draft, *, wanted: bool, pause: str = "") -> None:
        """Writes the Deployment and what it needs."""
        client = self._client
        site = self._site
        objects = self._objects
        existing = self._find_own(objects.deployments)
        server = client.server or (manifests.server_of(existing) if existing else None)
        if server is not None and objects.outlet is not None:
            server = through_outlet(server, objects.outlet.address)
        if _is_terminating(objects.deployments):
            draft.recheck_in(GOING_SECONDS)
        elif self._lacks_outlet and wanted:
            draft.recheck_in(OUTLET_SECONDS)
        elif server is not None and (existing or wanted):
            if wanted:
                self._ensure_volume(draft)
            policy = manifests.network_policy(client, site, self._namespace, server, objects.outlet)
            before = self._find_own(objects.network_policies)
            if not self._lacks_outlet and (before is None or _differs(policy, before)):
                draft.actions.append(ApplyObject(policy))
            replicas = int(wanted)
            pin = objects.placement.node if wanted else ""
            # What is added before `checked` is in the Deployment's digest, so a change of it restarts the client.
            deployment = manifests.deployment(client, site, self._namespace, server, replicas)
            if objects.outlet is not None:
                deployment = manifests.without_proxy_for(deployment, objects.outlet.host)
            if objects.earlier_volume:
                deployment = manifests.with_earlier_state(deployment, client, objects.earlier_volume)
            checked = with_path_check(manifests.with_gpu_check(deployment, client, site), self._image)
            if (
                existing is None
                or _differs(deployment, existing)
                or client_variables.table_changed(client, site, manifests.table_digest_of(existing))
                or existing["spec"].get("replicas") != replicas
                or manifests.pause_of(existing) != pause
                or pin_of(existing) != pin
                or needs_other_image(checked, existing, objects.pods)
            ):
                complete = manifests.with_table(with_probe(manifests.with_eviction_settings(checked)), client, site)
                complete = pod_defaults.add_to_template(with_pin(complete, pin), objects.common_labels)
                self._apply_deployment(manifests.with_pause(complete, pause), existing, draft)

    def _apply_deployment(self, deployment: Object, existing: Object | None, draft: Draft) -> None:
        """Applies the Deployment. One with outdated Kueue labels is stopped and deleted before its next start."""
        wanted_labels = kueue.site_labels(self._site)
        labels = wanted_labels if existing is None else kueue.applied_labels(existing)
        if existing is None or labels == wanted_labels or not deployment["spec"]["replicas"]:
            draft.actions.append(ApplyObject(kueue.with_labels(deployment, labels)))
        elif existing["spec"].get("replicas"):
            stopped = {**deployment, "spec": {**deployment["spec"], "replicas": 0}}
            draft.actions.append(ApplyObject(kueue.with_labels(stopped, labels)))
        elif running(self._objects.pods):  # only one client may write to the state volume
            draft.recheck_in(GOING_SECONDS)
        else:
            draft.actions.append(_delete("Deployment", existing))

    def stop(self, draft: Draft) -> None:
        """The NetworkPolicy goes last, so that a pod that is still ending is never without it."""
        objects = self._objects
        for kind, of_kind in (
            ("Deployment", objects.deployments),
            ("Secret", objects.secrets),
            ("NetworkPolicy", () if objects.pods else objects.network_policies),
        ):
            draft.actions += [_delete(kind, obj) for obj in of_kind if "deletionTimestamp" not in obj["metadata"]]
        self.remove_snapshots(draft)

    def retain_or_remove_state(self, draft: Draft) -> None:
        for volume in self._objects.volumes:
            self._retain_or_delete(volume, draft)

    def diagnose(self, clocks: Clocks) -> Diagnosis:
        if self._lacks_outlet:
            return not_ready(reasons.OUTLET_MISSING, "the silo's outlet is missing; see the agent's log for its name")
        if self._objects.secret_missing:
            return not_ready(
                reasons.SECRET_MISSING,
                "a Secret of the dataset, or its key, is missing; see the agent's log for its name",
            )
        holder = self._objects.placement.leaving_holder
        if holder is not None and disruptions.is_on_lost_node(holder, clocks.now):
            return not_ready(reasons.NODE_LOST, disruptions.HOLDER_LOST)
        own_pods = [pod for pod in self._objects.pods if self._is_own(pod) and not has_paused(pod)]
        pods = disruptions.without_leftovers(own_pods)
        diagnosis = diagnose(
            [pod for pod in pods if disruptions.is_undisturbed(pod, clocks.now)],
            deployment=self._find_own(self._objects.deployments),
            unbound=self._unbound(),
            pending_seconds=clocks.pending_seconds,
            now=clocks.now,
            shares_exceptions=shares_exceptions(self._client, self._site),
            has_setup_fault=self._objects.has_setup_fault,
            start_log=self._objects.start_log,
            last_reason=self._client.condition("Ready").get("reason", ""),
        )
        evicted = self._objects.last_evicted
        diagnosis = disruptions.with_disruptions(
            diagnosis,
            pods,
            last_evicted=evicted if evicted is not None and self._is_own(evicted) else None,
            before=self._client.condition("Ready"),
            now=clocks.now,
        )
        if self._is_queued_for_claim(diagnosis.ready.reason):
            return not_ready(reasons.VOLUME_IN_USE, "its pod is waiting for a volume that another pod is using")
        return diagnosis

    # ---- helpers

    def _is_queued_for_claim(self, other_reason: str) -> bool:
        """Only a queued client lets the hub find a deadlock. But round 1 does not wait for it, so a brief wait counts
        only as the end of a long one."""
        placement = self._objects.placement
        if not placement.holder or other_reason == reasons.NODE_LOST:
            return False
        return not placement.is_brief or self._client.condition("Ready").get("reason") == reasons.VOLUME_IN_USE

    @property
    def _lacks_outlet(self) -> bool:
        """Without its outlet a client can only be stopped, because the other NetworkPolicy would allow it more."""
        return self._site.network.outlet is not None and self._objects.outlet is None

    def _pause_of_pod(self) -> str:
        """Returns the ID of a pause if a paused pod still counts as the Deployment's replica; otherwise ""."""
        not_evicted = (pod for pod in self._objects.pods if (pod.get("status") or {}).get("phase") != "Failed")
        pod = self._find_own(filter(has_paused, not_evicted))
        return short_hash(pod["metadata"]["name"], pod["metadata"].get("uid", "")) if pod is not None else ""

    def _unbound(self) -> list[str]:
        dataset = self._client.dataset
        data_claim = self._objects.dataset_volume
        unbound = [] if _bound(self._find_own(self._objects.volumes)) else ["the state volume"]
        if self._site.datasets[dataset].volume_claim is not None and self._snapshot is None:
            if data_claim is None:
                unbound.append(f"the volume of {dataset}, which does not exist")
            elif not _bound(data_claim):
                unbound.append(f"the volume of {dataset}")
        if any(volume.volume_claim for volume in self._site.datasets[dataset].volumes):
            unbound.append(f"possibly another volume of {dataset}")  # named only if the scheduler waits for a volume
        return unbound

    def _ensure_volume(self, draft: Draft) -> None:
        """An existing volume is not written again, because only the size in its spec may change, and only grow."""
        claim = self._find_own(self._objects.volumes)
        if claim is None:
            draft.actions.append(ApplyObject(manifests.state_volume(self._client, self._site, self._namespace)))
        elif RETAINED in claim["metadata"].get("labels", {}):
            labels = {RETAINED: None}
            draft.actions.append(SetLabels("PersistentVolumeClaim", claim["metadata"]["name"], labels))

    def _retain_or_delete(self, volume: Object, draft: Draft) -> None:
        """Leaves a volume alone that was retained before, whatever the site file says now. A claim that never got a
        volume holds nothing to retain."""
        metadata = volume["metadata"]
        if "deletionTimestamp" in metadata or RETAINED in metadata.get("labels", {}):
            return
        if not self._site.retain_state or (volume.get("status") or {}).get("phase") == "Pending":
            draft.actions.append(_delete("PersistentVolumeClaim", volume))
        else:
            draft.actions.append(SetLabels("PersistentVolumeClaim", metadata["name"], {RETAINED: "true"}))

    def _find_own(self, objects: Iterable[Object]) -> Object | None:
        matches = (obj for obj in objects if self._is_own(obj) and "deletionTimestamp" not in obj["metadata"])
        return next(matches, None)

    def _is_own(self, obj: Object) -> bool:
        return job_uid(obj) == self._client.job.uid


def job_uid(obj: Object) -> str:
    """Returns the uid of the job that the object was made for."""
    return str((obj["metadata"].get("labels") or {}).get(JOB_UID, ""))


def _delete(kind: str, obj: Object) -> DeleteObject:
    return DeleteObject(kind, obj["metadata"]["name"], obj["metadata"].get("uid"))


def _bound(volume: Object | None) -> bool:
    return bool(((volume or {}).get("status") or {}).get("phase") == "Bound")


def _differs(wanted: Object, existing: Object) -> bool:
    annotations = (existing.get("metadata") or {}).get("annotations") or {}
    return bool(annotations.get(DIGEST) != wanted["metadata"]["annotations"][DIGEST])


def _is_terminating(objects: Iterable[Object]) -> bool:
    return any("deletionTimestamp" in obj["metadata"] for obj in objects)
