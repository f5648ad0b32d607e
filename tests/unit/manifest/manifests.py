"""Builds manifests for tests."""

import copy
from typing import Any

import pytest

from umbel.job import FederatedJob, JobError, parse, resolve

MANIFEST: dict[str, Any] = {
    "apiVersion": "umbel.dev/v1alpha1",
    "kind": "FederatedJob",
    "metadata": {"name": "digits"},
    "spec": {
        "app": {"client": "digits.client:app"},
        "silos": [{"name": f"silo-{n}", "dataset": f"digits-{n}-of-5"} for n in range(1, 6)],
    },
}
REMOVED = object()


def manifest(**fields: Any) -> dict[str, Any]:
    """Returns `MANIFEST` with other fields, named by path like ``spec__rounds__quorum=3``. REMOVED deletes a field."""
    data = copy.deepcopy(MANIFEST)
    for path, value in fields.items():
        *parents, last = path.split("__")
        at = data
        for step in parents:
            at = at.setdefault(step, {})
        if value is REMOVED:
            del at[last]
        else:
            at[last] = value
    return data


def resolved(**fields: Any) -> FederatedJob:
    return resolve(parse(manifest(**fields)))


def refusal(**fields: Any) -> str:
    with pytest.raises(JobError) as caught:
        resolved(**fields)
    return str(caught.value)


def dumped(job: FederatedJob) -> Any:
    return job.model_dump(mode="json", by_alias=True, exclude_none=True)
