"""The CustomResourceDefinitions at a real API server: they are documented and bounded, and their errors are
readable."""

import json
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
from api.crds import CRDS, applied, empty_namespace, job, words
from api.resource_writer import ResourceWriter, resource_writer
from api.specs import put
from umbel_cluster.api import Api
from umbel_cluster.tools import ClusterError, kubernetes

pytestmark = pytest.mark.api


@pytest.fixture(scope="module")
def crds(api: Api) -> Api:
    return applied(api)


@pytest.fixture(scope="module")
def jobs(crds: Api) -> Iterator[ResourceWriter]:
    with resource_writer(crds.kubeconfig, "federatedjobs", empty_namespace(crds, "rules")) as writer:
        yield writer


def test_they_can_be_applied_twice_without_a_warning(crds: Api) -> None:
    command = [str(kubernetes("kubectl")), f"--kubeconfig={crds.kubeconfig}", "apply", "--server-side", "-f", str(CRDS)]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stderr == ""
    assert done.stdout.count("serverside-applied") == 3


def test_a_namespace_of_these_tests_is_emptied_without_an_operator(crds: Api) -> None:
    held = job("held")
    held["metadata"]["finalizers"] = ["example.org/held"]
    crds.kubectl("create", "-n", empty_namespace(crds, "emptied"), "-f", "-", input=json.dumps(held))
    assert not crds.kubectl("get", "fj", "-n", empty_namespace(crds, "emptied"), "-o", "name")


def test_kubectl_explains_every_field(crds: Api) -> None:
    text = " ".join(crds.kubectl("explain", "fj.spec.rounds").split())
    assert "The rounds of the job." in text
    assert "quorum <integer> Minimum number of updates with which a round is committed. If it is set," in text
    assert "partialUpdates <string> enum: Rescale, AsIs, Refuse" in text
    assert "The hub ignores the names in it" in " ".join(crds.kubectl("explain", "fc.status").split())
    assert "whose jobs it takes part in" in " ".join(crds.kubectl("explain", "silo.spec").split())


def test_short_names_and_the_category(crds: Api) -> None:
    crds.kubectl("get", "fj,fc,umbel", "-A")
    listed = crds.kubectl("api-resources", "--categories=umbel", "-o", "name").split()
    assert sorted(listed) == [f"{kind}.umbel.dev" for kind in ("federatedclients", "federatedjobs", "silos")]


OWN: list[tuple[dict[str, Any], str]] = [
    (
        {"strategy": {"name": "a:b", "parameters": {"x" * 64: 1}}},
        "spec.strategy.parameters: a key is empty or has more than 63 characters; use 1 to 63",
    ),
    (
        {"server__resources__limits": {"x" * 318: 1}},
        "spec.server.resources.limits: a key has more than 317 characters; use at most 317",
    ),
    (
        {"silos": [{"name": f"s{n % 99}", "dataset": "d"} for n in range(100)]},
        'spec.silos[99]: Duplicate value: {"name":"s0"}',
    ),
    ({"app": {"client": "a:b"}}, "spec.app.image: is missing; name the image with your code"),
]


@pytest.mark.parametrize(("fields", "text"), OWN, ids=[text[:60] for _, text in OWN])
def test_other_errors(jobs: ResourceWriter, fields: dict[str, Any], text: str) -> None:
    assert text in words(jobs.create(job(**fields)))


def test_the_largest_job_stays_within_the_cost_limit_of_rules(jobs: ResourceWriter) -> None:
    amounts = {f"example.org/{n}": 1 for n in range(8)}
    silos = [{"name": f"s{n}", "dataset": "d", "resources": {"limits": amounts}} for n in range(1001)]
    metrics = [{"name": f"m{n}", "min": 0, "max": 1} for n in range(16)]
    fields = {"metrics": metrics, "rounds__stopWhen": {"metric": "m15", "atLeast": 1}}
    assert words(jobs.create(job(silos=silos[:1000], **fields))) == []
    assert words(jobs.create(job(silos=silos, **fields))) == [
        "spec.silos: Too many: 1001: must have at most 1000 items"
    ]


@pytest.mark.parametrize("name", ["a" * 41, "a.b"])
def test_a_job_has_a_short_name(jobs: ResourceWriter, name: str) -> None:
    (text,) = words(jobs.create(job(name)))
    assert text in {
        "metadata.name: has 41 characters; use at most 40",
        "metadata.name: is not a valid DNS label; use lower-case letters, digits and '-', beginning and ending with "
        "a letter or digit",
    }


CONDITION: dict[str, Any] = {
    "type": "Progressing",
    "status": "True",
    "reason": "RoundOpen",
    "message": "",
    "lastTransitionTime": "2026-01-01T00:00:00Z",
    "observedGeneration": 1,
}


class TestStatus:
    def test_the_columns_of_a_job(self, crds: Api, jobs: ResourceWriter) -> None:
        jobs.create(job("story"), dry_run=False)
        status = {
            "conditions": [CONDITION],
            "round": {"number": 12, "total": 30, "attempt": 1, "progress": "12/30"},
            "silos": {"ready": 3, "total": 4, "summary": "3/4"},
            "endpoint": "grpcs://10.0.0.1:8443",
        }
        patch_status(crds, "fj", "story", status)
        header, line = crds.kubectl("get", "fj", "story", "-n", "rules", "-o", "wide").splitlines()
        crds.kubectl("delete", "fj", "story", "-n", "rules")  # `umbel hub check` would take it for an earlier release's
        assert header.split()[:6] == ["NAME", "STATE", "ROUND", "SILOS", "AGE", "ENDPOINT"]
        assert line.split()[:4] == ["story", "RoundOpen", "12/30", "3/4"]
        assert "grpcs://10.0.0.1:8443" in line

    def test_the_history_is_short_and_unknown_fields_are_dropped(self, crds: Api, jobs: ResourceWriter) -> None:
        jobs.create(job("history"), dry_run=False)
        entry = {
            "round": 1,
            "attempt": 1,
            "outcome": "Committed",
            "seconds": {"train": 1.5},
            "members": {"invited": 4, "full": 3, "partial": 1, "rejected": {"too_late": 0}},
            "examples": 100,
            "metrics": [{"name": "loss", "phase": "train", "value": 0.5}],
        }
        patch_status(crds, "fj", "history", {"history": [entry] * 20})
        with pytest.raises(ClusterError, match="must have at most 20 items"):
            patch_status(crds, "fj", "history", {"history": [entry] * 21})
        patch_status(crds, "fj", "history", {"silo": "a"})
        assert json.loads(crds.kubectl("get", "fj", "history", "-n", "rules", "-o", "json"))["status"].keys() == {
            "history"
        }


def patch_status(api: Api, kind: str, name: str, status: dict[str, Any]) -> None:
    body = json.dumps({"status": status})
    api.kubectl("patch", kind, name, "-n", "rules", "--subresource=status", "--type=merge", "-p", body)


def client(**fields: Any) -> dict[str, Any]:
    spec: dict[str, Any] = {
        "job": {"name": "digits", "namespace": "default", "uid": "b1a2"},
        "silo": "hospital-a",
        "desiredState": "Running",
        "trustDomain": "umbel.local",
        "app": {"image": "a", "client": "a:b"},
        "dataset": "chest-ct",
        "privacy": {"minCohort": 3, "minExamples": 11},
        "activeDeadlineSeconds": 86_400,
    }
    for path, value in fields.items():
        put(spec, tuple(path.split("__")), value)
    metadata = {"name": "digits-0123456789"}
    return {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedClient", "metadata": metadata, "spec": spec}


@pytest.fixture(scope="module")
def clients(crds: Api) -> Iterator[ResourceWriter]:
    with resource_writer(crds.kubeconfig, "federatedclients", empty_namespace(crds, "umbel-silo-hospital-a")) as writer:
        yield writer


def changed(clients: ResourceWriter, old: dict[str, Any], new: dict[str, Any]) -> list[str]:
    new["metadata"]["resourceVersion"] = old["metadata"]["resourceVersion"]
    return words(clients.replace(new))


class TestFederatedClient:
    def test_the_owner_of_a_client_never_changes(self, clients: ResourceWriter) -> None:
        old = dict(clients.create(client(), dry_run=False).body)
        assert old["spec"]["resources"] == {"requests": {}, "limits": {}}
        assert changed(clients, old, client(silo="hospital-b")) == [
            "spec.silo: cannot change; a FederatedClient belongs to one silo for good"
        ]
        assert changed(clients, old, client(job__uid="b1a3")) == [
            "spec.job: cannot change; a FederatedClient belongs to one job for good"
        ]
        server = {"url": "grpcs://10.96.3.4:8443", "name": "digits.default.umbel.internal"}
        later = client(desiredState="Finished", server=server, certificate="PEM", authorities="PEM")
        assert changed(clients, old, later) == []

    @pytest.mark.parametrize(
        "fields",
        [
            {"desiredState": "Gone"},
            {"server": {"url": "http://a", "name": "a"}},
            {"silo": "x" * 51},
            {"dataset": ""},
            {"resources__limits": {"cpu": 0.5}},
            {"certificate": "x" * 65537},
            {"more": 1},
        ],
        ids=str,
    )
    def test_invalid_clients_are_refused(self, clients: ResourceWriter, fields: dict[str, Any]) -> None:
        assert not clients.create(client(**fields)).accepted

    def test_the_columns_of_a_client(self, crds: Api, clients: ResourceWriter) -> None:
        clients.create(client(), dry_run=False)  # kubectl prints no header for an empty list
        header = crds.kubectl("get", "fc", "-n", "umbel-silo-hospital-a").splitlines()[0]
        assert header.split() == ["NAME", "JOB", "SILO", "READY", "REASON", "AGE"]


@pytest.fixture(scope="module")
def silos(crds: Api) -> Iterator[ResourceWriter]:
    with resource_writer(crds.kubeconfig, "silos", None) as writer:
        yield writer


class TestSilo:
    def silo(self, name: str = "hospital-a", **spec: Any) -> dict[str, Any]:
        return {"apiVersion": "umbel.dev/v1alpha1", "kind": "Silo", "metadata": {"name": name}} | (
            {"spec": spec} if spec else {}
        )

    def test_a_silo_needs_only_a_name(self, silos: ResourceWriter) -> None:
        assert silos.create(self.silo()).body["spec"] == {"suspend": False, "allowedNamespaces": []}
        assert silos.create(self.silo("a" * 50, suspend=True, allowedNamespaces=["research"])).accepted

    def test_a_silos_name_is_a_short_dns_label(self, silos: ResourceWriter) -> None:
        assert words(silos.create(self.silo("a" * 51))) == ["metadata.name: has 51 characters; use at most 50"]
        assert words(silos.create(self.silo("a.b"))) == [
            "metadata.name: is not a valid DNS label; use lower-case letters, digits and '-', beginning and ending "
            "with a letter or digit"
        ]

    @pytest.mark.parametrize(
        "namespaces", [["A"], ["a", "a"], [f"n{n}" for n in range(257)]], ids=["A", "twice", "many"]
    )
    def test_a_silos_namespaces_are_checked(self, silos: ResourceWriter, namespaces: list[str]) -> None:
        assert not silos.create(self.silo(allowedNamespaces=namespaces)).accepted
