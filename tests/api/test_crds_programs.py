"""The API server takes an analysis without an app, and refuses the same settings as the runtime, in the same words."""

from collections.abc import Iterator
from typing import Any

import pytest
from api.crds import applied, empty_namespace
from api.resource_writer import ResourceWriter, resource_writer
from umbel_cluster.api import Api
from unit.manifest.program_manifests import ANALYSIS, REFUSED, manifest

from umbel.job import JobError, parse, resolve

pytestmark = pytest.mark.api


@pytest.fixture(scope="module")
def jobs(api: Api) -> Iterator[ResourceWriter]:
    with resource_writer(api.kubeconfig, "federatedjobs", empty_namespace(applied(api), "programs")) as writer:
        yield writer


def test_an_analysis_needs_no_app_and_is_stored_as_it_was_meant(jobs: ResourceWriter) -> None:
    answer = jobs.create(manifest(analysis=ANALYSIS))
    assert answer.accepted, answer.causes
    assert resolve(parse(manifest(**answer.body["spec"]))) == resolve(parse(manifest(analysis=ANALYSIS)))


def test_code_of_ones_own_needs_an_image(jobs: ResourceWriter) -> None:
    answer = jobs.create(manifest(analysis=ANALYSIS, app={"program": "mine:program"}))
    assert "spec.app.image" in str(answer.causes)


@pytest.mark.parametrize("field", ["analysis", "app", "silos"])
def test_what_the_silos_approve_cannot_change(jobs: ResourceWriter, field: str) -> None:
    data = manifest(analysis=ANALYSIS, app={"image": "a"})
    data["metadata"]["name"] = f"changed-{field}"
    stored = jobs.create(data, dry_run=False).body
    assert jobs.replace(dict(stored)).accepted
    spec = stored["spec"]
    changed = {
        "analysis": spec["analysis"] | {"steps": [{"describe": {}}]},
        "app": spec["app"] | {"program": "mine:program"},
        "silos": spec["silos"][:3],
    }
    assert "cannot change" in str(jobs.replace({**stored, "spec": spec | {field: changed[field]}}).causes)


@pytest.mark.parametrize("field", REFUSED)
def test_both_refuse_in_the_same_words(jobs: ResourceWriter, field: str) -> None:
    data: Any = manifest(analysis=ANALYSIS, **REFUSED[field])
    with pytest.raises(JobError) as raised:
        resolve(parse(data))
    (fault,) = (it for it in raised.value.faults if "spec.analysis" in it.fault)
    assert f"{fault.fault}; {fault.remedy}" in str(jobs.create(data).causes)
