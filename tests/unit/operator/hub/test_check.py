"""What `umbel hub check` reports about a hub with faults."""

from typing import Any
from unittest.mock import AsyncMock

import pytest

from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.check import NotChecked, check_from_outside
from umbel_operator.hub.check import check as looks
from umbel_operator.kube import ApiError, Kind

NOW = 1_800_000_000.0
PLURALS = ("federatedjobs", "federatedclients", "silos")
UNREACHABLE = ApiError(0, "Unreachable", "connection refused")
INVALID = ApiError(422, "Invalid", "spec.rounds.total: must be at least 0")


class Hub:
    """``served``: the kinds of the API, or an error. ``tried``: the answers to a valid and to an invalid job; None if
    it is accepted."""

    def __init__(self) -> None:
        self.served: tuple[str, ...] | ApiError = (*PLURALS, "federatedjobs/status")
        self.right: ApiError | None = None
        self.wrong: ApiError | None = INVALID
        self.lease: dict[str, Any] | ApiError | None = {"spec": {"renewTime": timestamp(NOW - 20)}}
        self.asked: list[dict[str, str]] = []

    async def request(self, method: str, path: str, *, body: Any = None, params: Any = None) -> Any:
        if method == "GET":
            assert path == "/apis/umbel.dev/v1alpha1"
            if isinstance(self.served, ApiError):
                raise self.served
            return {"resources": [{"name": name} for name in self.served]}
        assert (method, path) == ("POST", "/apis/umbel.dev/v1alpha1/namespaces/umbel/federatedjobs")
        self.asked.append(params)
        answer = self.right if body["spec"]["rounds"]["total"] > 0 else self.wrong
        if answer is not None:
            raise answer

    async def get(self, kind: Kind, name: str, namespace: str) -> Any:
        assert (kind.kind, name, namespace) == ("Lease", "umbel-operator", "umbel")
        if isinstance(self.lease, ApiError):
            raise self.lease
        return self.lease

    def now(self) -> float:
        return NOW

    async def faults(self) -> dict[str, str]:
        return {look: fault async for look, fault in looks(self, "umbel") if fault}  # type: ignore[arg-type]


@pytest.fixture
def hub() -> Hub:
    return Hub()


async def test_a_hub_without_faults(hub: Hub) -> None:
    assert await hub.faults() == {}
    assert len(hub.asked) == 2
    assert all(params == {"dryRun": "All", "fieldValidation": "Strict"} for params in hub.asked), "nothing is made"


@pytest.mark.parametrize(
    ("served", "told"),
    [
        (("federatedjobs",), "federatedclients, silos are not served; apply all of crds/"),
        (ApiError(404, "NotFound", "page not found"), "umbel.dev/v1alpha1 is not served; install the Custom"),
        (ApiError(403, "Forbidden", "no"), "cannot be read: 403 Forbidden: no"),
        (UNREACHABLE, "cannot be read: unreachable: connection refused"),
    ],
)
async def test_kinds(hub: Hub, served: Any, told: str) -> None:
    hub.served = served
    found = await hub.faults()
    assert found.keys() == {"the kinds of the API"}
    assert found["the kinds of the API"].startswith(told)


@pytest.mark.parametrize("error", [INVALID, UNREACHABLE])
async def test_a_valid_job_that_is_refused(hub: Hub, error: ApiError) -> None:
    hub.right = error
    assert await hub.faults() == {"a job that is right": f"was refused: {error}"}


@pytest.mark.parametrize(
    ("answer", "told"),
    [
        (None, "was accepted: the CustomResourceDefinitions do not match this version"),
        (ApiError(403, "Forbidden", "no"), "was refused for another reason: 403 Forbidden: no"),
    ],
)
async def test_an_invalid_job_that_is_accepted_or_refused_for_another_reason(
    hub: Hub, answer: ApiError | None, told: str
) -> None:
    hub.wrong = answer
    assert await hub.faults() == {"a job that is wrong": told}


@pytest.mark.parametrize(
    ("lease", "told"),
    [
        (None, "not found: no operator has run in namespace umbel; check the operator's log"),
        ({"spec": {}}, "not found: no operator has run in namespace umbel; check the operator's log"),
        ({"spec": {"renewTime": timestamp(NOW - 121)}}, "was 121 s ago; check the operator's log"),
        (ApiError(403, "Forbidden", "no"), "cannot be read: 403 Forbidden: no"),
    ],
)
async def test_a_missing_heartbeat(hub: Hub, lease: Any, told: str) -> None:
    hub.lease = lease
    assert await hub.faults() == {"the operator's heartbeat": told}


async def test_a_heartbeat_is_old_only_after_the_longest_silence(hub: Hub) -> None:
    hub.lease = {"spec": {"renewTime": timestamp(NOW - 120)}}
    assert await hub.faults() == {}


@pytest.mark.parametrize(
    ("provisioner", "driver", "volume_phase", "expected"),
    [
        ("kubernetes.io/aws-ebs", "efs.csi.aws.com", "Bound", "gp2 needs the CSI driver ebs.csi.aws.com"),
        ("ebs.csi.aws.com", "", "", "gp2 needs the CSI driver ebs.csi.aws.com"),
        ("kubernetes.io/aws-ebs", "ebs.csi.aws.com", "", "good"),
        ("csi.example.org", "csi.example.org", "", "good"),
        ("example.org/folders", "", "", "not checked"),
        ("example.org/folders", "", "Bound", "good"),
        ("kubernetes.io/no-provisioner", "", "Bound", "gp2 has no provisioner and no available volume"),
        ("kubernetes.io/no-provisioner", "", "Available", "good"),
    ],
)
async def test_the_default_class_needs_a_provisioner(
    provisioner: str, driver: str, volume_phase: str, expected: str
) -> None:
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    metadata = {"name": "gp2", "annotations": default, "creationTimestamp": timestamp(NOW)}
    volume = {"spec": {"storageClassName": "gp2"}, "status": {"phase": volume_phase}}
    objects = {
        "StorageClass": [{"metadata": metadata, "provisioner": provisioner}],
        "CSIDriver": [{"metadata": {"name": driver}}] if driver else [],
        "PersistentVolume": [volume] if volume_phase else [],
    }
    kube = AsyncMock(
        **{"list.side_effect": lambda kind, *_, **__: objects.get(kind.kind, []), "get.return_value": None}
    )
    faults = {subject: fault async for subject, fault in check_from_outside(kube, "umbel")}
    assert (faults["a default StorageClass"] or "good").startswith(expected)
    assert isinstance(faults["a default StorageClass"], NotChecked) == (expected == "not checked")
