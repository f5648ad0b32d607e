"""A new job's pods reserve the CPUs and the memory to which the job limits them."""

from typing import Any

import pytest
from unit.manifest.manifests import MANIFEST

from umbel.job import FederatedJob, parse, resolve
from umbel.manifest.migration import DEFAULTS_OF_0_10, migrate
from umbel_operator.agent.decisions.allocation import pod_resources
from umbel_operator.agent.settings.site import Pods
from umbel_operator.agent.values import federatedclient
from umbel_operator.hub.manifests.client import federated_client
from umbel_operator.hub.manifests.common import JobIdentity
from umbel_operator.hub.settings import HubSettings


def job_with(resources: dict[str, Any]) -> FederatedJob:
    silos = [{"name": name, "dataset": name, "resources": resources} for name in "abc"]
    app = {"image": "registry.example.org/large:1", "client": "large:app"}
    return parse({**MANIFEST, "spec": {"app": app, "silos": silos, "server": {"resources": resources}}})


@pytest.mark.parametrize(
    ("resources", "requests"),
    [
        ({}, {}),
        ({"limits": {"cpu": "4", "memory": "64Gi", "umbel.dev/tasks": "2"}}, {"cpu": "4", "memory": "64Gi"}),
        ({"limits": {"cpu": "4", "memory": "8Gi"}, "requests": {"cpu": "0"}}, {"cpu": "0", "memory": "8Gi"}),
        ({"limits": {"cpu": "0", "memory": "0Gi"}}, {}),  # Kubernetes takes 0 for no limit
    ],
)
def test_limits_become_requests(resources: dict[str, Any], requests: dict[str, str]) -> None:
    job = resolve(job_with(resources))
    assert [part.resources.requests for part in (job.spec.server, *job.spec.silos)] == 4 * [requests]
    assert resolve(job) == job


def test_a_job_of_0_10_keeps_its_requests() -> None:
    job = resolve(migrate(job_with({"limits": {"memory": "8Gi"}}), DEFAULTS_OF_0_10))
    assert [part.resources.requests for part in (job.spec.server, *job.spec.silos)] == 4 * [{}]


def test_the_hub_tells_agents_the_requests_and_a_sites_limits_are_not_copied() -> None:
    job = resolve(job_with({"limits": {"cpu": "4", "umbel.dev/tasks": "4"}}))
    identity = JobIdentity("large", "default", "0f3c2a9e-1111-2222-3333-444455556666")
    obj = federated_client(
        identity, job, job.spec.silos[0], HubSettings(), desired="Running", url=None, bundle="", certificate=None
    )
    assert obj["spec"]["resources"]["requests"] == {"cpu": "4"}
    found = pod_resources(federatedclient.read(obj), Pods(ceilings={"memory": "32Gi"}))
    assert found == {"requests": {"cpu": "16", "memory": "256Mi"}, "limits": {"cpu": "16", "memory": "2Gi"}}
