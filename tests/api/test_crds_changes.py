"""Which fields of an existing job may change: the API server agrees with `umbel.manifest.changes`, and names the
field."""

import copy
from collections.abc import Iterator
from typing import Any

import pytest
from api.crds import applied, empty_namespace, job, words
from api.resource_writer import ResourceWriter, resource_writer
from api.specs import ANALYSIS, FIELDS, NOISE, put, removed
from umbel_cluster.api import Api

from umbel.manifest.changes import MUTABLE

pytestmark = pytest.mark.api

SELECTOR = {"matchLabels": {"a": "b"}, "dataset": "d"}
# The old and the new value of every field.
CHANGES: dict[str, tuple[Any, Any]] = {
    "app.image": ("a", "b"),
    "app.client": ("a:b", "a:c"),
    "app.keepFiles": (True, False),
    "seed": (1, 2),
    "model.initial.from": ("Checkpoint", "App"),
    "model.initial.uri": ("/m", "/n"),
    "model.localParameters": (["head.*"], ["head.*", "tail.*"]),
    "model.keep": ({"metric": "loss"}, {"metric": "accuracy"}),
    "model.output.uri": ("s3://a/b", "s3://a/c"),
    "model.credentialsSecret": ("a", "b"),
    "model.retain": (True, False),
    "strategy.name": ("FedAdam", "FedYogi"),
    "strategy.parameters": ({"tau": 0.1}, {"tau": 0.2}),
    "strategy.weighting": ("Examples", "Uniform"),
    "rounds.total": (5, 6),
    "rounds.updates": (5, 4),
    "rounds.quorum": (4, 3),
    "rounds.timeoutSeconds": (60, 61),
    "rounds.gatherSeconds": (60, 61),
    "rounds.graceSeconds": (1, 1.5),
    "rounds.mode": ("Synchronous", "Buffered"),
    "rounds.partialUpdates": ("AsIs", "Refuse"),
    "rounds.rescaleCap": (2, 2.5),
    "rounds.overSelection": (1, 1.5),
    "rounds.selection": ("Uniform", "ByExamples"),
    "rounds.maxConsecutiveAbandoned": (1, 2),
    "rounds.stopWhen.metric": ("accuracy", "loss"),
    "rounds.stopWhen.atLeast": (0.5, 0.6),
    "evaluation.everyRounds": (1, 2),
    "evaluation.timeoutSeconds": (1, 2),
    "evaluation.initial": (True, False),
    "metrics": ([{"name": "accuracy", "better": "Higher"}], [{"name": "accuracy", "max": 2, "better": "Higher"}]),
    "privacy.minCohort": (3, 4),
    "privacy.minExamples": (11, 12),
    "results.bySilo": (True, False),
    "privacy.allowSmallCohort": (True, False),
    "privacy.allowIndividualRelease": (True, False),
    "limits.maxExamples": (1, 2),
    "limits.maxAbs": (1, 1.5),
    "compression.updates": ("Int8", "BFloat16"),
    "compression.model": ("Int8", "BFloat16"),
    "silos": (
        [{"name": f"s{n}", "dataset": "d"} for n in range(5)],
        [{"name": f"s{n}", "dataset": "d"} for n in range(6)],
    ),
    "server.transports": (["grpc"], ["grpc", "http"]),
    "server.resources.requests": ({"cpu": 1}, {"cpu": 2}),
    "server.resources.limits": ({"cpu": "1"}, {"memory": "1Gi"}),
    "server.imagePullSecrets": ([{"name": "a"}], [{"name": "b"}]),
    "server.spool": (None, "Encrypted"),
    "server.uploadMemory": ("1Gi", "2Gi"),
    "server.checkpoint.size": ("1Gi", "2Gi"),
    "server.checkpoint.storageClassName": ("a", "b"),
    "server.checkpoint.accessModes": (["ReadWriteOnce"], ["ReadWriteMany"]),
    "server.expose.type": ("Gateway", "NodePort"),
    "server.expose.host": ("a", "b"),
    "server.expose.gatewayRef": ({"name": "a"}, {"name": "a", "namespace": "b"}),
    "server.expose.annotations": ({"a": "b"}, {"a": "c"}),
    "suspend": (False, True),
    "preflight": (True, False),
    "approvalWaitSeconds": (1, 2),
    "activeDeadlineSeconds": (1, 2),
    "ttlSecondsAfterFinished": (1, 2),
    "managedBy": ("a/b", "a/c"),
}
APART = {  # fields that conflict with the others, or that no rule can see
    "siloSelector": ({**SELECTOR}, {**SELECTOR, "dataset": "e"}),
    "pool": ({"name": "a"}, {"name": "b"}),
    "data": ({"features": ["a"], "classes": ["a"]}, {"features": ["a"], "classes": ["b"]}),
    "prepare": ({"program": "a:b", "client": "a:c"}, {"program": "a:d", "client": "a:c"}),
    "tracking": ({"mlflow": "http://a"}, {"mlflow": "http://b"}),
    "rounds.stopWhen.atMost": (1, 0.5),
    "rounds.stopWhen.plateau": ({"patience": 1}, {"patience": 2}),
    "server.expose.loadBalancerClass": ("a/b", "a/c"),
    "continueFrom": ("a", "b"),
    "results.compareWith": (["Alone"], ["Alone", "Initial"]),
    "strategy.weights": tuple({f"silo-{n}": weight for n in range(1, 6)} for weight in (1, 2)),
    "app.program": ("a:b", "a:c"),
    "analysis": (ANALYSIS, {**ANALYSIS, "columns": {"age": {}, "weight": {}}}),
    "privacy.secureAggregation": ("Quorum", "Everyone"),
    "privacy.differentialPrivacy": (NOISE, {**NOISE, "epsilon": 2}),
}
SCRIPT = {"script": ("a.py", "b.py"), "args": (["-v", "-v", "1"], ["-v", "1", "-v"]), "sample": ("a", "b")}
BESIDE: dict[str, dict[str, Any]] = {
    "siloSelector": {"silos": []},
    "tracking": {},
    "data": {},
    "prepare": {},
    "continueFrom": {},
    "results": {"evaluation": {"initial": True}},
    "strategy": {},
    **{name: {"rounds__quorum": 5} for name in ("app", "analysis", "privacy")},
    "pool": {"silos": [], "rounds__updates": 3, "privacy__allowSmallCohort": True},
    "rounds": {"rounds__stopWhen__metric": "loss"},
    "server": {"server__expose__type": "LoadBalancer"},
}
NOT_SEEN = {"app.config"}  # the operator compares this field, and the silos' settings too
CANNOT_CHANGE = "cannot change once the job exists; apply a new job, which may continue this one with spec.continueFrom"


def mutable(path: str) -> bool:
    return any(f"spec.{path}.".startswith(f"{field}.") for field in MUTABLE)


def after(jobs: ResourceWriter, old: dict[str, Any], new: dict[str, Any]) -> list[str]:
    new["metadata"]["resourceVersion"] = old["metadata"]["resourceVersion"]
    return words(jobs.replace(new))


@pytest.fixture(scope="module")
def jobs(api: Api) -> Iterator[ResourceWriter]:
    with resource_writer(api.kubeconfig, "federatedjobs", empty_namespace(applied(api), "changes")) as writer:
        yield writer


@pytest.fixture(scope="module")
def full(jobs: ResourceWriter) -> dict[str, Any]:
    fields = {path.replace(".", "__"): before for path, (before, _) in CHANGES.items()}
    answer = jobs.create(job("full", **copy.deepcopy(fields)), dry_run=False)
    assert answer.accepted, answer.causes
    return dict(answer.body)


@pytest.fixture(scope="module")
def bare(jobs: ResourceWriter) -> dict[str, Any]:
    return dict(jobs.create(job("bare"), dry_run=False).body)


class TestWhatMayChange:
    def test_every_field_is_covered(self) -> None:
        fields = {".".join(path) for path, node in FIELDS.items() if "properties" not in node}
        whole = (*APART, "server.expose.gatewayRef", "model.keep", "analysis", "app.program")  # test_crds_programs
        whole += ("results.subgroups", *(f"app.{name}" for name in SCRIPT))
        assert {path for path in fields - CHANGES.keys() if not path.startswith(whole)} == NOT_SEEN

    @pytest.mark.parametrize("field", SCRIPT)
    def test_a_script_and_the_order_of_its_arguments_are_fixed(self, jobs: ResourceWriter, field: str) -> None:
        app = {"image": "a", **{name: before for name, (before, _) in SCRIPT.items()}}
        answer = jobs.create(job(f"script-{field}", app=app), dry_run=False)
        assert answer.accepted, answer.causes
        new = copy.deepcopy(old := dict(answer.body))
        new["spec"]["app"][field] = SCRIPT[field][1]
        assert after(jobs, old, new) == [f"spec.app.{field}: {CANNOT_CHANGE}"]

    def test_the_order_of_a_subgroups_levels_is_fixed(self, jobs: ResourceWriter) -> None:
        silos = [{"name": name, "dataset": "d", "role": "Evaluate"} for name in "abc"]
        fields = {"privacy__secureAggregation": "Everyone", "results__subgroups": {"sex": ["f", "m"]}}
        answer = jobs.create(job("subgroups", silos=silos, rounds__total=0, **fields), dry_run=False)
        assert answer.accepted, answer.causes
        new = copy.deepcopy(old := dict(answer.body))
        new["spec"]["results"]["subgroups"]["sex"].reverse()
        assert after(jobs, old, new) == [f"spec.results.subgroups: {CANNOT_CHANGE}"]

    @pytest.mark.parametrize("baseline", ["Alone", "BestAlone"])
    def test_the_rounds_of_a_job_with_trials_are_fixed(self, jobs: ResourceWriter, baseline: str) -> None:
        old = dict(jobs.create(job(f"tried-{baseline.lower()}", results__compareWith=[baseline]), dry_run=False).body)
        new = copy.deepcopy(old)
        new["spec"]["rounds"]["total"] = 51
        (refusal,) = after(jobs, old, new)
        assert "as no trial would fit" in refusal

    def test_an_unchanged_job_is_accepted(self, jobs: ResourceWriter, full: dict[str, Any]) -> None:
        assert jobs.replace(full).accepted

    @pytest.mark.parametrize("path", CHANGES)
    def test_a_changed_field_is_named(self, jobs: ResourceWriter, full: dict[str, Any], path: str) -> None:
        new = copy.deepcopy(full)
        put(new["spec"], tuple(path.split(".")), CHANGES[path][1])
        said = after(jobs, full, new)
        assert (f"spec.{path}: {CANNOT_CHANGE}" in said) == (not mutable(path))
        if mutable(path):
            assert jobs.replace(new).accepted

    @pytest.mark.parametrize("path", [path for path in CHANGES if path not in ("app.image", "app.client", "silos")])
    def test_a_removed_or_added_field_is_named(
        self, jobs: ResourceWriter, full: dict[str, Any], bare: dict[str, Any], path: str
    ) -> None:
        steps = tuple(path.split("."))
        less = {**copy.deepcopy(full), "spec": removed(copy.deepcopy(full["spec"]), steps)}
        more = copy.deepcopy(bare)
        put(more["spec"], steps, CHANGES[path][1])
        default = {"preflight": False, "seed": 0}.get(path, FIELDS[steps].get("default"))  # see test_crds_upgrade.py
        before, later = CHANGES[path]
        assert (f"spec.{path}: {CANNOT_CHANGE}" in after(jobs, full, less)) == (not mutable(path) and before != default)
        assert (f"spec.{path}: {CANNOT_CHANGE}" in after(jobs, bare, more)) == (not mutable(path) and later != default)

    @pytest.mark.parametrize(
        ("name", "privacy", "path"),
        [
            ("masks", {"secureAggregation": "Quorum"}, "silos"),
            ("noise", {"differentialPrivacy": NOISE}, "rounds.total"),
        ],
    )
    def test_what_protection_depends_on_is_fixed(
        self, jobs: ResourceWriter, name: str, privacy: Any, path: str
    ) -> None:
        old = dict(jobs.create(job(name, privacy=privacy), dry_run=False).body)
        new = copy.deepcopy(old)
        put(new["spec"], tuple(path.split(".")), CHANGES[path][1])
        assert [line.partition(":")[0] for line in after(jobs, old, new)] == [f"spec.{path}"]

    @pytest.mark.parametrize("path", APART)
    def test_fields_in_other_sections_are_named(self, jobs: ResourceWriter, path: str) -> None:
        before, later = APART[path]
        rest: dict[str, Any] = {"rounds__quorum": 3, **BESIDE[path.split(".")[0]]}
        rest[path.replace(".", "__")] = before
        answer = jobs.create(job(path.lower().replace(".", "-"), **rest), dry_run=False)
        assert answer.accepted, answer.causes
        old = dict(answer.body)
        new = copy.deepcopy(old)
        put(new["spec"], tuple(path.split(".")), later)
        assert after(jobs, old, new) == [f"spec.{path}: {CANNOT_CHANGE}"]
        assert f"spec.{path}: {CANNOT_CHANGE}" in after(
            jobs, old, {**old, "spec": removed(copy.deepcopy(old["spec"]), tuple(path.split(".")))}
        )
