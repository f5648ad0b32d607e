"""What the plan executor deletes on its own. The API server is in memory; tests/api has a real one."""

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from unit.operator.api_fake import Api

from umbel_operator.api import names
from umbel_operator.hub.control.executor import PlanExecutor, WriteRecord
from umbel_operator.hub.planning.plan import Apply, JobPlan
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import ApiError

METADATA = {"name": "study", "namespace": "default", "uid": "current"}


def make_labels(job: str, uid: str) -> dict[str, str]:
    return {names.MANAGED_BY: "umbel", names.JOB: job, names.JOB_NAMESPACE: "default", names.JOB_UID: uid}


@pytest.mark.parametrize(
    ("model", "owner", "defaults", "is_deleted"),
    [
        ({}, "current", "0.5", False),
        ({"retain": True}, "current", "0.5", False),
        ({"retain": False}, "current", "0.5", True),
        ({"retain": False}, "earlier", "0.5", False),
        ({"retain": False}, "current", "0.11", False),  # a refused edit: without an output, it is the only copy
    ],
)
async def test_a_deleted_job_takes_only_its_own_unretained_volume(
    model: dict[str, Any], owner: str, defaults: str, is_deleted: bool
) -> None:
    api = Api()
    volume = names.model_volume("study", "current")
    api.put("PersistentVolumeClaim", volume, "default", labels=make_labels("study", owner))
    job = {"metadata": METADATA, "spec": {"model": model}, "status": {"defaults": defaults}}
    await PlanExecutor(api, None, HubSettings()).remove(job, clients=[])
    assert api.names("PersistentVolumeClaim") == ([] if is_deleted else [volume])


@pytest.mark.parametrize(
    ("conditions", "is_kept"),
    [
        ({"Complete": "True", "OutputWritten": "True"}, False),
        ({"Complete": "True", "OutputWritten": "False"}, True),
        ({"Complete": "True"}, True),  # the server has exited before the operator could ask it
        ({"Failed": "True"}, False),
    ],
)
async def test_an_unretained_volume_stays_unless_its_model_was_uploaded(
    conditions: dict[str, str], is_kept: bool
) -> None:
    api = Api()
    volume = names.model_volume("study", "current")
    api.put("PersistentVolumeClaim", volume, "default", labels=make_labels("study", "current"))
    spec = {"model": {"retain": False, "output": {"uri": "s3://models/study/"}}}
    status = {"conditions": [{"type": type_, "status": value} for type_, value in conditions.items()]}
    await PlanExecutor(api, None, HubSettings()).remove(
        {"metadata": METADATA, "spec": spec, "status": status}, clients=[]
    )
    assert api.names("PersistentVolumeClaim") == ([volume] if is_kept else [])
    assert not is_kept or names.OUTPUT_ERROR in api.one("PersistentVolumeClaim", volume)["metadata"]["annotations"]


@pytest.mark.parametrize(
    ("job", "uid", "is_deleted"), [("study", "earlier", True), ("study", "current", False), ("other", "other", False)]
)
async def test_a_conflicting_client_is_deleted_only_if_an_earlier_job_left_it(
    job: str, uid: str, is_deleted: bool
) -> None:
    api = Api()
    api.apply = AsyncMock(side_effect=ApiError(409, "Conflict", "the name is in use"))
    api.put("FederatedClient", "study-x", "silo", labels=make_labels(job, uid), spec={"job": {"uid": uid}})
    plan = JobPlan((Apply({"kind": "FederatedClient", "metadata": {"name": "study-x", "namespace": "silo"}}),))
    writes = WriteRecord(applied={})
    for _ in range(2):  # the first attempt finds the conflict
        await PlanExecutor(api, None, HubSettings()).execute(
            {"metadata": METADATA}, plan, writes, address=None, wrote=Mock()
        )
    assert api.names("FederatedClient") == ([] if is_deleted else ["study-x"])
