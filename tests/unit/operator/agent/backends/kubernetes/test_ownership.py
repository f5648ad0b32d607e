"""A client's owner and common labels. `tests/api/test_common_labels.py` has the garbage collector."""

from typing import Any

import pytest

from umbel_operator.agent.backends.kubernetes import ownership

OWNER = {"apiVersion": "v1", "kind": "ConfigMap", "name": "umbel-agent", "uid": "new", "blockOwnerDeletion": False}
TEAM = {"team": "ml"}


def live(kind: str = "Deployment", **metadata: Any) -> dict[str, Any]:
    spec = {"replicas": 1, "template": {"metadata": {"labels": {"umbel.dev/client": "digits"}}}}
    return {"kind": kind, "metadata": {"name": "digits", "uid": "1", **metadata}, "spec": spec}


def test_a_config_map_that_is_being_deleted_is_no_owner() -> None:
    metadata = {"name": "umbel-agent", "uid": "new"}
    assert ownership.owner_reference(metadata) == OWNER
    assert ownership.owner_reference({**metadata, "deletionTimestamp": "2027-01-01T00:00:00Z"}) is None
    assert ownership.owner_reference(None) is None


@pytest.mark.parametrize("kind", ["PersistentVolumeClaim", "Secret", "NetworkPolicy"])
def test_state_keys_and_policies_outlive_the_chart(kind: str) -> None:
    assert ownership.with_owner(live(kind), OWNER) == live(kind)
    assert ownership.adoption_patch(live(kind), OWNER, {}, pod_labels={}) is None
    assert not ownership.starts_pod(live(kind))


@pytest.mark.parametrize("kind", ["Deployment", "Pod"])
def test_clients_and_snapshot_pods_end_with_the_chart(kind: str) -> None:
    assert ownership.with_owner(live(kind), OWNER)["metadata"]["ownerReferences"] == [OWNER]
    assert ownership.starts_pod(live(kind))


def test_a_client_can_be_stopped_without_an_owner() -> None:
    assert not ownership.starts_pod({**live(), "spec": {"replicas": 0}})


def test_an_evicted_or_deleted_pod_does_not_keep_the_old_labels() -> None:
    assert ownership.is_alive({**live("Pod"), "status": {"phase": "Pending"}})
    assert not ownership.is_alive({**live("Pod"), "status": {"phase": "Failed"}})
    assert not ownership.is_alive(live("Pod", deletionTimestamp="2027-01-01T00:00:00Z"))


def test_a_recreated_owner_replaces_only_its_predecessor() -> None:
    other = {**OWNER, "name": "other", "uid": "other"}
    deployment = live(ownerReferences=[{**OWNER, "uid": "old"}, other])
    patch = ownership.adoption_patch(deployment, OWNER, TEAM, pod_labels={})
    assert patch == {"metadata": {"uid": "1", "labels": TEAM, "ownerReferences": [other, OWNER]}}


def test_only_a_client_without_a_pod_gets_a_new_template() -> None:
    deployment = live(ownerReferences=[OWNER], labels=TEAM)
    assert ownership.adoption_patch(deployment, OWNER, TEAM, pod_labels={}) is None
    patch = ownership.adoption_patch(deployment, OWNER, TEAM, pod_labels=TEAM)
    assert patch == {"metadata": {"uid": "1"}, "spec": {"template": {"metadata": {"labels": TEAM}}}}
    assert ownership.adoption_patch(ownership.with_pod_labels(deployment, TEAM), OWNER, TEAM, pod_labels=TEAM) is None
