"""Finds the state volumes that deleted jobs have left in a silo's namespace."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from umbel_operator import kube, names, quantity, volume_reader
from umbel_operator.agent.audit import entries
from umbel_operator.agent.pruning.hub_usage import HubUsage
from umbel_operator.agent.pruning.leftovers import Leftover, describe_state, job_exists, reason_to_keep_state
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.federatedclient import CLIENT, HUB
from umbel_operator.conditions import seconds


async def find_volumes(
    storage: NamespaceStorage, hubs: Sequence[HubUsage], deleted_at: Mapping[str, float]
) -> list[Leftover]:
    """Returns the volumes of the jobs that no hub has. Raises ApiError."""
    api, namespace = storage.api, storage.namespace
    selector = f"{names.SILO}={storage.site.silo},{CLIENT},{names.JOB},{names.JOB_NAMESPACE},{names.JOB_UID}"
    pods = await api.list(kube.POD, namespace)
    candidates = []
    for claim in await api.list(kube.PVC, namespace, selector=selector):
        meta = claim["metadata"]
        labels = meta["labels"]
        owner = Owner(
            client=labels[CLIENT],
            job=labels[names.JOB],
            job_namespace=labels[names.JOB_NAMESPACE],
            job_uid=labels[names.JOB_UID],
            retained=names.RETAINED in labels,
        )
        if "deletionTimestamp" in meta or job_exists(owner, hubs):
            continue
        keep_reason = reason_to_keep_state(owner, hubs)
        if HUB in labels and all(hub.label != labels[HUB] for hub in hubs):
            keep_reason = "it is from another hub, which was not asked"
        elif not keep_reason and any(volume_reader.mounts(pod, meta["name"]) for pod in pods):
            keep_reason = "a pod has mounted it"
        since = deleted_at.get(owner.job_uid, seconds(meta["creationTimestamp"]))
        candidates.append(
            Leftover(
                name=describe_state(owner),
                size=quantity.claim_bytes(claim),
                since=since,
                keep_reason=keep_reason,
                entry=entries.state_pruned(owner, since),
                remove=partial(api.delete, kube.PVC, meta["name"], namespace, uid=meta["uid"]),
            )
        )
    return candidates
