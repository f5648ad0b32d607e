"""The defaults of a FederatedJob."""

import datetime
import math

import pytest
from unit.manifest.manifests import REMOVED, dumped, resolved


class TestDefaults:
    def test_absent_fields_have_the_documented_defaults(self) -> None:
        spec = resolved().spec
        assert dumped(resolved())["spec"]["rounds"] == {
            "mode": "Synchronous",
            "updates": 5,
            "quorum": 4,
            "graceSeconds": 60,
            "partialUpdates": "AsIs",
            "rescaleCap": 4,
            "selection": "Uniform",
            "maxConsecutiveAbandoned": 3,
            "stopWhen": {},
        }
        assert (spec.rounds.total, spec.rounds.timeout_seconds) == (50, 600)
        assert (spec.seed, spec.suspend, spec.active_deadline_seconds) == (0, False, 604_800)
        assert (spec.evaluation.every_rounds, spec.evaluation.timeout_seconds) == (1, None)
        assert (spec.privacy.min_cohort, spec.privacy.min_examples) == (3, 11)
        assert (spec.limits.max_examples, spec.limits.max_abs) == (10**9, 1024.0)
        assert (spec.strategy.name, spec.strategy.weighting) == ("FedAvg", "Examples")
        assert (spec.model.initial.from_, spec.model.output.uri, spec.model.retain) == ("App", "", True)
        assert spec.server.checkpoint.size == "10Gi"
        assert spec.server.expose.type == "ClusterIP"
        assert spec.rounds.over_selection is None
        assert resolved().metadata.namespace == "default"

    @pytest.mark.parametrize(("silos", "quorum"), [(3, 3), (4, 3), (5, 4), (6, 4), (7, 5), (10, 7), (1000, 667)])
    def test_the_quorum_is_two_thirds_rounded_up_and_at_least_the_cohort(self, silos: int, quorum: int) -> None:
        listed = [{"name": f"s{n}", "dataset": "d"} for n in range(silos)]
        assert resolved(spec__silos=listed).spec.rounds.quorum == quorum

    @pytest.mark.parametrize(("timeout", "grace"), [(1, 1), (10, 1), (25, 2.5), (600, 60), (3600, 60)])
    def test_grace_is_a_tenth_of_the_timeout_between_1_and_60_seconds(self, timeout: int, grace: float) -> None:
        assert resolved(spec__rounds__timeoutSeconds=timeout).spec.rounds.grace_seconds == grace

    def test_loss_is_always_a_metric_and_ranges_are_optional(self) -> None:
        declared = [{"name": "accuracy", "min": 0, "max": 1}, {"name": "mae"}, {"name": "error", "min": 0}]
        metrics = resolved(spec__metrics=declared).spec.metrics
        endless = math.inf
        ranges = {"loss": (-endless, endless), "accuracy": (0, 1), "mae": (-endless, endless), "error": (0, endless)}
        assert {m.name: m.range for m in metrics} == ranges

    def test_lower_is_better_for_loss_and_what_is_declared_for_others(self) -> None:
        metrics = resolved(spec__metrics=[{"name": "accuracy", "better": "Higher"}, {"name": "mae"}]).spec.metrics
        assert {m.name: m.direction for m in metrics} == {"loss": -1, "accuracy": 1, "mae": 0}

    def test_an_entry_named_loss_changes_its_range(self) -> None:
        (loss,) = resolved(spec__metrics=[{"name": "loss", "min": 0, "max": 5}]).spec.metrics
        assert (loss.name, loss.max) == ("loss", 5)

    def test_one_silo_alone_is_a_job_when_the_manifest_says_so(self) -> None:
        job = resolved(
            spec__silos=[{"name": "only", "dataset": "d"}], spec__privacy={"minCohort": 1, "allowSmallCohort": True}
        )
        assert (job.spec.rounds.updates, job.spec.rounds.quorum) == (1, 1)

    def test_null_counts_as_absent(self) -> None:
        assert resolved(spec__rounds=None, spec__managedBy=None) == resolved()

    def test_a_selector_leaves_the_updates_open(self) -> None:
        selector = {"matchLabels": {"example.org/ward": "chest"}, "dataset": "chest-ct"}
        job = resolved(spec__silos=REMOVED, spec__siloSelector=selector, spec__rounds={"quorum": 3})
        assert (job.spec.rounds.updates, job.spec.rounds.quorum, job.spec.silos) == (None, 3, ())

    def test_parts_for_kubernetes_and_the_status_are_taken_as_they_are(self) -> None:
        job = resolved(
            metadata__labels={"app.kubernetes.io/name": "x"},
            metadata__uid="123",
            spec__ttlSecondsAfterFinished=0,
            spec__managedBy="kueue.x-k8s.io/multikueue",
            spec__server={
                "resources": {"limits": {"cpu": 2, "memory": "1.5Gi", "nvidia.com/gpu": "1"}},
                "imagePullSecrets": [{"name": "pull"}],
                "checkpoint": {"size": "20Gi", "storageClassName": "fast", "accessModes": ["ReadWriteOncePod"]},
                "expose": {"type": "Gateway", "host": "fl.example.org", "gatewayRef": {"name": "edge"}},
            },
            status={"conditions": [{"type": "Complete"}], "anything": datetime.date(2026, 1, 1)},
        )
        assert job.spec.server.resources.limits["cpu"] == "2"
        assert "status" not in dumped(job)

    def test_nothing_can_be_assigned(self) -> None:
        with pytest.raises(ValueError, match="frozen"):
            resolved().spec.rounds.total = 3
