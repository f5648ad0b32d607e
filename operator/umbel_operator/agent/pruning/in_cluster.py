"""Finds the state volumes that deleted jobs have left in a silo's namespace."""

from collections.abc import Sequence
from functools import partial

from umbel_operator import kube
from umbel_operator.agent.audit import entries
from umbel_operator.agent.audit.chain import Entry
from umbel_operator.agent.pruning.hub_usage import HubUsage
from umbel_operator.agent.pruning.leftovers import (
    Leftover,
    deletion_times,
    describe_state,
    job_exists,
    reason_to_keep_state,
)
from umbel_operator.agent.pruning.newest_models import ModelCandidate, find_newest_models
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.federatedclient import CLIENT, HUB
from umbel_operator.api import names, quantity
from umbel_operator.api.conditions import seconds
from umbel_operator.kube import volume_reader


async def find_volumes(
    storage: NamespaceStorage, hubs: Sequence[HubUsage], recorded: Sequence[Entry]
) -> list[Leftover]:
    """Returns the volumes of the jobs that no hub has. Raises ApiError."""
    api, namespace = storage.api, storage.namespace
    selector = f"{names.SILO}={storage.site.silo},{CLIENT},{names.JOB},{names.JOB_NAMESPACE},{names.JOB_UID}"
    pods = await api.list(kube.POD, namespace)
    deleted_at = deletion_times(recorded)
    candidates = []
    deleted = []
    for claim in await api.list(kube.PVC, namespace, selector=selector):
        meta = claim["metadata"]
        if "deletionTimestamp" in meta:
            continue
        owner = _read_owner(meta["labels"])
        since = None
        if not job_exists(owner, hubs):
            since = deleted_at.get(owner.job_uid, seconds(meta["creationTimestamp"]))
            deleted.append((claim, owner, since))
        candidates.append(ModelCandidate(owner, deleted_at=since, hub=meta["labels"].get(HUB, "")))
    newest = find_newest_models(candidates, recorded)
    leftovers = []
    for claim, owner, since in deleted:
        meta = claim["metadata"]
        keep_reason = reason_to_keep_state(owner, hubs)
        if HUB in meta["labels"] and all(hub.label != meta["labels"][HUB] for hub in hubs):
            keep_reason = "it belongs to another hub, which was not queried"
        elif not keep_reason and any(volume_reader.mounts(pod, meta["name"]) for pod in pods):
            keep_reason = "it is mounted by a pod"
        leftovers.append(
            Leftover(
                name=describe_state(owner),
                size=quantity.claim_bytes(claim),
                since=since,
                keep_reason=keep_reason,
                entry=entries.state_pruned(owner, since),
                remove=partial(api.delete, kube.PVC, meta["name"], namespace, uid=meta["uid"]),
                has_newest_model=owner.job_uid in newest,
            )
        )
    return leftovers


def _read_owner(labels: dict[str, str]) -> Owner:
    return Owner(
        client=labels[CLIENT],
        job=labels[names.JOB],
        job_namespace=labels[names.JOB_NAMESPACE],
        job_uid=labels[names.JOB_UID],
        retained=names.RETAINED in labels,
    )
