"""A site file whose policy or data sets are refused is accepted after the change that the message asks for."""

from __future__ import annotations

import re

import pytest
import yaml

from umbel_operator.agent.settings import site

BACKENDS: dict[site.BackendName, str] = {
    "kubernetes": "",
    "process": "process: {python: /p}",
    "slurm": "slurm: {partition: p, container: {images: {i: /i.sif}}}",
}
EVERYTHING = "clients: ['*'], namespaces: ['*'], jobs: ['*']"
QUORUM, PINS = "secureAggregation: Quorum", f"peers: {{b: 'sha256:{64 * '0'}'}}"

# The remedy, and the section with «the mistake|its correction».
POLICIES = [
    ("['*'] for everything", f"approval: Auto«|, {EVERYTHING}»"),
    ("leave it out, or write approval Auto", "«requireDigest: false|»"),
    ("leave it out, or write approval Auto", f"requireDigest: false, {EVERYTHING}«|, approval: Auto»"),
    ("like acme-*", "jobs: [«acme *|acme-*»]"),
    ("write Hub", f"privacy: {{{QUORUM}, peers: «hub|Hub»}}"),
    ("or write peers: Hub", f"privacy: {{{QUORUM}«|, peers: Hub»}}"),
    ("pin the other silos' fingerprints", f"privacy: {{{QUORUM}«|, {PINS}»}}"),
    ("add secureAggregation: Quorum", f"privacy: {{{PINS}«|, {QUORUM}»}}"),
]
DATASETS = [
    ("kubernetes", "give volumeClaim", "«path: /d|volumeClaim: d»"),
    ("kubernetes", "give volumeClaim too", "subPath: a«|, volumeClaim: d»"),
    ("kubernetes", "give secret", "secretEnv: [{name: A, «file: /a|secret: a»}]"),
    ("kubernetes", "give exactly one of the two", "secretEnv: [{name: A«|, secret: a»}]"),
    ("kubernetes", "use letters, digits", "secretEnv: [{name: A, secret: a, key: «a b|a.b»}]"),
    ("kubernetes", "give each variable", "«env: {A: a}, |»secretEnv: [{name: A, secret: a}]"),
    ("kubernetes", "give volumeClaim or secret", "volumes: [{mountPath: /m, «path: /a|secret: a»}]"),
    ("kubernetes", "give exactly one of them", "volumes: [{mountPath: /m«|, volumeClaim: a»}]"),
    ("kubernetes", "take readOnly out", "volumes: [{mountPath: /m, secret: a«, readOnly: false|»}]"),
    (
        "kubernetes",
        "a claim of its own",
        "volumeClaim: a, volumes: [{mountPath: /m, volumeClaim: «a|b», readOnly: false}]",
    ),
    ("kubernetes", "like /models", "volumes: [{mountPath: «/data|/models», secret: a}]"),
    ("kubernetes", "list the columns on offer", "table: {«|columns: [age]»}"),
    ("process", "give path", "«volumeClaim: d|path: /d»"),
    ("process", "give file", "secretEnv: [{name: A, «secret: a|file: /a»}]"),
    ("process", "take the key out", "secretEnv: [{name: A, file: /a«, key: a|»}]"),
    ("process", "take it out", "«serviceAccountName: a|»"),
    ("process", "take it out, and add the agent's user", "«supplementalGroups: [7]|»"),
    ("process", "name the folders in env", "«volumes: [{mountPath: /m, path: /a}]|env: {MODELS: /a}»"),
    ("slurm", "give path", "volumes: [{mountPath: /m, «secret: a|path: /a»}]"),
    ("slurm", "write the whole path in path", "volumes: [{mountPath: /m, path: «/a, subPath: b|/a/b»}]"),
]
CASES = [
    *(("kubernetes", remedy, f"policy: {{{text}}}") for remedy, text in POLICIES),
    *((backend, remedy, f"datasets: {{d: {{{text}}}}}") for backend, remedy, text in DATASETS),
]


@pytest.mark.parametrize(("backend", "remedy", "section"), CASES, ids=[remedy for _, remedy, _ in CASES])
def test_the_remedy_helps(backend: site.BackendName, remedy: str, section: str) -> None:
    def check(version: str) -> None:
        text = re.sub(r"«(.*)\|(.*)»", version, section)
        site.check_backend(site.parse(yaml.safe_load(f"silo: a\n{BACKENDS[backend]}\n{text}")), backend)

    with pytest.raises(site.SiteError, match=re.escape(remedy)):
        check(r"\1")
    check(r"\2")
