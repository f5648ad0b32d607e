"""The error messages for invalid manifests."""

import datetime
import math
from typing import Any

import pytest
from unit.manifest.manifests import REMOVED, refusal

from umbel.job import JobError, parse

RULE = {"spec__strategy__name": "FedAvgM"}
SILO = {"name": "a", "dataset": "d"}
ONE_TO_FIVE = {"name": "x", "min": 1, "max": 5}

REFUSED: list[tuple[dict[str, Any], str]] = [
    # how many
    (
        {"spec__rounds": {"quorum": 7, "updates": 5}},
        "spec.rounds.quorum: 7 is more than spec.rounds.updates (5); use at most 5, or raise spec.rounds.updates",
    ),
    ({"spec__rounds__quorum": 6}, "spec.rounds.quorum: 6 is more than the number of spec.silos (5); use at most 5"),
    ({"spec__rounds__updates": 6}, "spec.rounds.updates: 6 is more than the number of spec.silos (5)"),
    ({"spec__rounds__quorum": 2}, "spec.privacy.minCohort: 3 is more than spec.rounds.quorum (2)"),
    ({"spec__rounds__updates": 2}, "spec.privacy.minCohort: 3 is more than spec.rounds.updates (2)"),
    ({"spec__silos": [SILO]}, "spec.privacy.minCohort: 3 is more than the number of spec.silos (1); list more silos"),
    ({"spec__privacy__minCohort": 2}, "spec.privacy.minCohort: 2 is less than 3; use at least 3, or set"),
    (
        {"spec__silos": [SILO, {**SILO, "name": "b"}, {**SILO, "name": "c"}, SILO]},
        "spec.silos[3]: 'a' is already spec.silos[0]; keep one of them",
    ),
    ({"spec__silos": REMOVED}, "spec.silos: is missing, and so is spec.siloSelector"),
    ({"spec__silos": []}, "spec.silos: is missing, and so is spec.siloSelector"),
    (
        {"spec__siloSelector": {"matchLabels": {"a": "b"}, "dataset": "d"}, "spec__rounds__quorum": 3},
        "spec.siloSelector: cannot be combined with spec.silos; remove one of them",
    ),
    (
        {"spec__silos": REMOVED, "spec__siloSelector": {"matchLabels": {"a": "b"}, "dataset": "d"}},
        "spec.rounds.quorum: is missing; with spec.siloSelector",
    ),
    ({"spec__silos": [{**SILO, "name": f"s{n}"} for n in range(1001)]}, "spec.silos: has 1001 entries; keep at most"),
    # strategy
    ({"spec__strategy__name": "FedAvgg"}, "spec.strategy.name: unknown strategy 'FedAvgg'; did you mean FedAvg?"),
    ({"spec__strategy__name": "a:b\n"}, "spec.strategy.name: unknown strategy 'a:b\\n'; use one of FedAvg, "),
    (
        {"spec__strategy__parameters__mu": 1},
        "spec.strategy.parameters.mu: is incompatible with strategy FedAvg; remove it, or use FedProx",
    ),
    ({**RULE, "spec__strategy__parameters__momentum": 1}, "momentum: 1 is not less than 1; use less than 1"),
    ({**RULE, "spec__strategy__parameters__momentum": -1}, "momentum: -1 is less than 0; use at least 0"),
    ({**RULE, "spec__strategy__parameters__serverLearningRate": 0}, "Rate: 0 is not more than 0; use more than 0"),
    ({"spec__strategy": {"name": "FedNova", "parameters": {"cap": 101}}}, "cap: 101 is more than 100; use at most 100"),
    ({"spec__strategy__name": "SCAFFOLD"}, "spec.strategy.parameters.clientLearningRate: is missing"),
    (
        {"spec__strategy": {"name": "a:b", "parameters": {"x" * 64: 1}}},
        f"spec.strategy.parameters: the key '{'x' * 46}…: has 64 characters; use at most 63",
    ),
    ({"spec__strategy__parameters__serverLearningRate": "1"}, "Rate: '1' is a string, not a number"),
    # metrics
    ({"spec__metrics": [{**ONE_TO_FIVE, "max": 1}]}, "spec.metrics[0].min: 1 is not below max (1); use a min below"),
    ({"spec__metrics": [ONE_TO_FIVE, ONE_TO_FIVE]}, "spec.metrics[1]: 'x' is already spec.metrics[0]"),
    ({"spec__metrics": [{**ONE_TO_FIVE, "name": f"m{n}"} for n in range(17)]}, "spec.metrics: has 17 entries besides"),
    ({"spec__metrics": [{"name": "x", "better": "more"}]}, "spec.metrics[0].better: is 'more', not one of Higher, Low"),
    (
        {"spec__metrics": [ONE_TO_FIVE], "spec__model__keep__metric": "x"},
        "spec.model.keep.metric: nothing says which values of x are better; add better: Higher, or better: Lower",
    ),
    ({"spec__model__keep__metric": "x"}, "spec.model.keep.metric: 'x' is not in spec.metrics; declare it"),
    (
        {"spec__rounds__stopWhen": {"metric": "accuracy", "atLeast": 0.9}},
        "spec.rounds.stopWhen.metric: 'accuracy' is not in spec.metrics; declare it in spec.metrics",
    ),
    ({"spec__rounds__stopWhen": {"metric": "loss"}}, "spec.rounds.stopWhen: has none of atLeast, atMost, plateau"),
    (
        {"spec__rounds__stopWhen": {"metric": "loss", "atMost": 1, "atLeast": 0}},
        "spec.rounds.stopWhen: has atLeast and atMost; set exactly one",
    ),
    ({"spec__rounds__stopWhen": {"atMost": 1}}, "spec.rounds.stopWhen.metric: is missing, but atMost is set"),
    (
        {"spec__rounds__stopWhen": {"metric": "x", "atLeast": 6}, "spec__metrics": [ONE_TO_FIVE]},
        "spec.rounds.stopWhen.atLeast: 6 is more than the max of x (5); use at most 5, or raise that max",
    ),
    (
        {"spec__rounds__stopWhen": {"metric": "x", "atMost": 0}, "spec__metrics": [ONE_TO_FIVE]},
        "spec.rounds.stopWhen.atMost: 0 is less than the min of x (1); use at least 1, or lower that min",
    ),
    ({"spec__rounds__stopWhen": {"metric": "loss", "plateau": {}}}, "stopWhen.plateau.patience: is missing; add it"),
    # config
    ({"spec__app__config": {f"k{n}": n for n in range(65)}}, "spec.app.config: has 65 entries; keep at most 64"),
    ({"spec__app__config": {"a": math.nan}}, "spec.app.config.a: nan is not finite; use a finite number"),
    ({"spec__app__config": {"a": 2**63 - 1023}}, "spec.app.config.a: does not fit into 64 bits"),
    ({"spec__app__config": {"a": -1e19}}, "spec.app.config.a: does not fit into 64 bits"),
    ({"spec__app__config": {"a": "x" * 4097}}, "spec.app.config.a: has 4097 characters"),
    ({"spec__app__config": {"": 1}}, "spec.app.config: the key '': has 0 characters; use at least 1"),
    # names and forms
    ({"metadata__name": "Digits"}, "metadata.name: 'Digits' is not a valid DNS label; use lower-case letters"),
    ({"metadata__name": "a.b"}, "metadata.name: 'a.b' is not a valid DNS label"),
    ({"metadata__name": "digits\n"}, "metadata.name: 'digits\\n' is not a valid DNS label"),
    ({"metadata__name": "x" * 41}, "metadata.name: has 41 characters; use at most 40"),
    ({"metadata__name": REMOVED}, "metadata.name: is missing; add it: Name of the job"),
    ({"metadata__namespace": "a_b"}, "metadata.namespace: 'a_b' is not a valid DNS label"),
    (
        {"spec__results": {"subgroups": {"sex": ["f", None]}}},
        "spec.results.subgroups.sex[1]: is nothing (null); write a",
    ),
    ({"spec__seed": [1]}, "spec.seed: is a list, not a number; write an integer"),
    ({"metadata__labels": {"a/b": 1}}, "metadata.labels[a/b]: 1 is a number; put it in quotes"),
    ({"spec__silos": [{**SILO, "name": "-a"}]}, "spec.silos[0].name: '-a' is not a valid DNS label"),
    ({"spec__silos": [{**SILO, "name": "a" * 64}]}, "spec.silos[0].name: has 64 characters; use at most 50"),
    ({"spec__silos": [{"name": "a"}]}, "spec.silos[0].dataset: is missing; add it"),
    ({"spec__app__client": "digits.client"}, "spec.app.client: 'digits.client' is not of the form module:object"),
    ({"spec__app__client": "a/b.py:app"}, "spec.app.client: 'a/b.py:app' is not of the form module:object"),
    ({"spec__app": {}}, "spec.app.client: is missing; specify your client as module:object, or set spec.analysis"),
    ({"spec__app__image": "x@sha256:12"}, "spec.app.image: 'x@sha256:12' is not a valid image reference"),
    ({"apiVersion": "umbel.dev/v1"}, "apiVersion: is 'umbel.dev/v1'; write umbel.dev/v1alpha1"),
    ({"kind": "Job"}, "kind: is 'Job'; write FederatedJob"),
    ({"kind": REMOVED}, "kind: is missing; add it: FederatedJob"),
    ({"spec": REMOVED}, "spec: is missing; add it: What the job is to do"),
    ({"spec__managedBy": "kueue"}, "spec.managedBy: 'kueue' is not a valid controller name"),
    # unknown
    ({"spec__rounds__quorun": 3}, "spec.rounds.quorun: unknown field; did you mean quorum?"),
    ({"spec__round": {}}, "spec.round: unknown field; did you mean rounds?"),
    (
        {"spec__silos": [{**SILO, "host": "x"}]},
        "spec.silos[0].host: unknown field; use one of name, dataset, role, config, resources",
    ),
    ({"sepc": {}}, "sepc: unknown field; did you mean spec?"),
    # kinds and bounds of numbers
    ({"spec__rounds__total": True}, "spec.rounds.total: true is a boolean, not a number; write an integer"),
    ({"spec__rounds__total": 1.5}, "spec.rounds.total: 1.5 is not an integer; write an integer"),
    ({"spec__rounds__total": "5"}, "spec.rounds.total: '5' is a string, not a number"),
    ({"spec__rounds__total": -1}, "spec.rounds.total: -1 is less than 0; use at least 0"),
    ({"spec__rounds__total": 100_001}, "spec.rounds.total: 100001 is more than 100000; use at most 100000"),
    ({"spec__rounds__overSelection": 0.9}, "spec.rounds.overSelection: 0.9 is less than 1; use at least 1"),
    (
        {"spec__rounds__graceSeconds": 601},
        "spec.rounds.graceSeconds: 601 is more than spec.rounds.timeoutSeconds (600)",
    ),
    ({"spec__limits__maxAbs": True}, "spec.limits.maxAbs: true is a boolean, not a number"),
    ({"spec__limits__maxAbs": math.inf}, "spec.limits.maxAbs: inf is not finite; use a finite number"),
    ({"spec__limits__maxAbs": 0}, "spec.limits.maxAbs: 0 is not more than 0; use more than 0"),
    ({"spec__limits__maxExamples": 0}, "spec.limits.maxExamples: 0 is less than 1"),
    ({"spec__seed": 2**32}, "spec.seed: 4294967296 is more than 4294967295"),
    ({"spec__seed": 10**4999}, "spec.seed: a number of more than 38 digits is more than"),
    ({"spec__suspend": 1}, "spec.suspend: 1 is a number; write true or false"),
    # kinds of value
    ({"spec__rounds": []}, "spec.rounds: is a list; write a mapping (key: value)"),
    ({"spec__silos": {"a": "d"}}, "spec.silos: is a mapping; write a list"),
    ({"spec__metrics": ["accuracy"]}, "spec.metrics[0]: is a string; write metrics: [{name: accuracy}]"),
    ({"spec__silos": ["a"]}, "spec.silos[0]: is a string; write a mapping"),
    ({"spec__app__client": True}, "spec.app.client: true is a boolean, as are yes, no, on and off in YAML; put it in"),
    (
        {"spec__rounds__partialUpdates": "asis"},
        "spec.rounds.partialUpdates: is 'asis', not one of Rescale, AsIs, Refuse",
    ),
    (
        {"spec__app__config": {True: 1}},
        "spec.app.config: the key true is a boolean, as are yes, no, on and off in YAML",
    ),
    (
        {"spec__app__config": {"d": datetime.date(2026, 1, 2)}},
        "spec.app.config.d: 2026-01-02 is a date in YAML; put it",
    ),
    # Kubernetes
    (
        {"spec__server__checkpoint__size": "10 GB"},
        "spec.server.checkpoint.size: '10 GB' is not a valid quantity; use a value",
    ),
    ({"spec__server__resources__limits": {"cpu": 0.5}}, "spec.server.resources.limits.cpu: 0.5 is a number; put it in"),
    ({"spec__server__resources__limits": {"cpu": 2**63}}, "limits.cpu: 9223372036854775808 is a number; put it in"),
    (
        {"spec__server__resources__limits": {"cpu": "-1"}},
        "spec.server.resources.limits.cpu: '-1' is not a valid quantity",
    ),
    (
        {"spec__server__expose__type": "Gateway"},
        "spec.server.expose.gatewayRef: is missing; spec.server.expose.type is",
    ),
    ({"spec__server__expose__gatewayRef": {"name": "g"}}, "spec.server.expose.gatewayRef: is set, but"),
    (
        {"spec__server__expose__loadBalancerClass": "example.org/nlb"},
        "spec.server.expose.loadBalancerClass: is set, but spec.server.expose.type is ClusterIP; remove it, or set",
    ),
    (
        {"spec__server__expose": {"type": "LoadBalancer", "loadBalancerClass": "an nlb"}},
        "spec.server.expose.loadBalancerClass: 'an nlb' is not a valid load balancer class; use a value like "
        "example.org/name",
    ),
    (
        {"spec__server__expose__annotations": {"internal": True}},
        "spec.server.expose.annotations.internal: true is a boolean, as are yes, no, on and off in YAML",
    ),
    (
        {"spec__server__expose__annotations": {"a b": "c"}},
        "spec.server.expose.annotations: the key 'a b': 'a b' is",
    ),
    ({"spec__server__transports": ["tcp"]}, "spec.server.transports[0]: is 'tcp', not one of grpc, http"),
    ({"spec__server__transports": ["http", "http"]}, "spec.server.transports"),
    ({"spec__server__checkpoint__accessModes": ["ReadOnce"]}, "accessModes[0]: is 'ReadOnce', not one of"),
    ({"spec__server__checkpoint__accessModes": []}, "accessModes: has 0 entries; specify at least 1"),
    # model
    ({"spec__model__initial": {"from": "Checkpoint"}}, "spec.model.initial.uri: is missing; `from` is Checkpoint"),
    ({"spec__model__initial": {"uri": "/m"}}, "spec.model.initial.uri: is set, but `from` is App"),
    ({"spec__model__output__uri": "s3://key:secret@host/m"}, "spec.model.output.uri: has a password in it"),
    ({"spec__model__output__uri": "s3://a b"}, "spec.model.output.uri: 's3://a b' is not a valid URI"),
    ({"spec__model__localParameters": ["*"]}, "spec.model.localParameters: '*' keeps every parameter in its silo"),
    ({"spec__model__localParameters": ["a.*", "a.*"]}, "spec.model.localParameters[1]: 'a.*' is already"),
    ({"spec__model__localParameters": ["a b"]}, "spec.model.localParameters[0]: 'a b' is not a pattern"),
]


class TestRefusals:
    @pytest.mark.parametrize(("fields", "words"), REFUSED, ids=[words[:60] for _, words in REFUSED])
    def test_one_line_has_field_fault_and_remedy(self, fields: dict[str, Any], words: str) -> None:
        text = refusal(**fields)
        assert words in text
        assert "\n" not in text

    def test_every_fault_has_its_line(self) -> None:
        text = refusal(spec__rounds={"total": -1, "quorun": 3}, metadata__name="A")
        assert sorted(line.split(":")[0] for line in text.splitlines()) == [
            "metadata.name",
            "spec.rounds.quorun",
            "spec.rounds.total",
        ]
        text = refusal(spec__rounds={"quorum": 9}, spec__strategy__name="nope", spec__model__localParameters=["*"])
        assert len(text.splitlines()) == 3

    @pytest.mark.parametrize("data", [None, [], "job", 3])
    def test_a_manifest_is_a_mapping(self, data: Any) -> None:
        with pytest.raises(JobError, match=r"^the manifest: is .*; write a mapping with apiVersion"):
            parse(data)
