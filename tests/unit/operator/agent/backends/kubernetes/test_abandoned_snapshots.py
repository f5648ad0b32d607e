"""The snapshot of a trial is removed only when its pods or its command have long ended. Kubernetes is a stand-in."""

import asyncio
import time

import pytest
from unit.operator.agent.silo import NAMESPACE, NOW
from unit.operator.api_fake import Api

from umbel_operator.agent.backends.kubernetes import abandoned_snapshots
from umbel_operator.agent.backends.kubernetes.abandoned_snapshots import remove_in_cluster
from umbel_operator.agent.backends.kubernetes.snapshot_pod import ON_DEMAND_IN, SNAPSHOT, SUFFIX
from umbel_operator.agent.values.federatedclient import TRIAL
from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp

NAME = f"trial-1{SUFFIX}"
HOUR = 3600


def put_pod(api: Api, name: str, labels: dict[str, str], phase: str, ended_ago: float) -> None:
    state = {"running": {}} if phase == "Running" else {"terminated": {"finishedAt": timestamp(NOW - ended_ago)}}
    api.put("Pod", name, NAMESPACE, labels=labels, status={"phase": phase, "containerStatuses": [{"state": state}]})
    api.one("Pod", name)["metadata"]["creationTimestamp"] = timestamp(NOW - 24 * HOUR)


@pytest.mark.parametrize(
    ("phase", "ended_ago", "stays"),
    [("Running", 0, True), ("Succeeded", 60, True), ("Succeeded", 2 * HOUR, False), ("Failed", 2 * HOUR, False)],
)
async def test_an_old_pod_of_its_query_does_not_end_a_trial(phase: str, ended_ago: float, stays: bool) -> None:
    api = Api()
    api.put("NetworkPolicy", NAME, NAMESPACE, labels={ON_DEMAND_IN: "hospital-a"})
    api.put("PersistentVolumeClaim", NAME, NAMESPACE)
    put_pod(api, NAME, {SNAPSHOT: names.short_hash(NAME)}, "Succeeded", 20 * HOUR)
    put_pod(api, "trial-1", {TRIAL: "trial-1"}, phase, ended_ago)
    await remove_in_cluster(api, NAMESPACE, "hospital-a", NOW)  # type: ignore[arg-type]
    assert len(api.objects) == (4 if stays else 0)


def put_snapshot_without_pod(api: Api, created_at: float) -> None:
    created = {"creationTimestamp": timestamp(created_at)}
    api.put("NetworkPolicy", NAME, NAMESPACE, labels={ON_DEMAND_IN: "hospital-a"}, meta=created)
    api.put("PersistentVolumeClaim", NAME, NAMESPACE)


@pytest.mark.parametrize(("created_ago", "stays"), [(60, True), (2 * HOUR, False)])
async def test_a_trial_that_was_killed_before_it_had_a_pod(created_ago: float, stays: bool) -> None:
    api = Api()
    put_snapshot_without_pod(api, NOW - created_ago)
    await remove_in_cluster(api, NAMESPACE, "hospital-a", NOW)  # type: ignore[arg-type]
    assert len(api.objects) == (2 if stays else 0)


@pytest.mark.parametrize(("later", "stays"), [(60, True), (2 * HOUR, False)])
async def test_a_trial_that_waits_for_its_turn_keeps_its_snapshot(later: float, stays: bool) -> None:
    api = Api()
    put_snapshot_without_pod(api, time.time() - 24 * HOUR)
    async with abandoned_snapshots.keep_in_use(api, NAMESPACE, NAME):  # type: ignore[arg-type]
        await asyncio.sleep(0)
    await remove_in_cluster(api, NAMESPACE, "hospital-a", time.time() + later)  # type: ignore[arg-type]
    assert len(api.objects) == (2 if stays else 0)
