"""A site file whose policy or data sets are refused is accepted after the change that the message asks for."""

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
    ("remove requireDigest, or set approval to Auto", "«requireDigest: false|»"),
    ("remove requireDigest, or set approval to Auto", f"requireDigest: false, {EVERYTHING}«|, approval: Auto»"),
    ("like acme-*", "jobs: [«acme *|acme-*»]"),
    ("set it to Hub", f"privacy: {{{QUORUM}, peers: «hub|Hub»}}"),
    ("or set peers: Hub", f"privacy: {{{QUORUM}«|, peers: Hub»}}"),
    ("pin the other silos' fingerprints", f"privacy: {{{QUORUM}«|, {PINS}»}}"),
    ("add secureAggregation: Quorum", f"privacy: {{{PINS}«|, {QUORUM}»}}"),
]
DATASETS = [
    ("kubernetes", "set volumeClaim", "«path: /d|volumeClaim: d»"),
    ("kubernetes", "also set volumeClaim", "subPath: a«|, volumeClaim: d»"),
    ("kubernetes", "set secret", "secretEnv: [{name: A, «file: /a|secret: a»}]"),
    ("kubernetes", "set exactly one of them", "secretEnv: [{name: A«|, secret: a»}]"),
    ("kubernetes", "use letters, digits", "secretEnv: [{name: A, secret: a, key: «a b|a.b»}]"),
    ("kubernetes", "specify each variable", "«env: {A: a}, |»secretEnv: [{name: A, secret: a}]"),
    ("kubernetes", "set volumeClaim or secret", "volumes: [{mountPath: /m, «path: /a|secret: a»}]"),
    ("kubernetes", "set exactly one of them", "volumes: [{mountPath: /m«|, volumeClaim: a»}]"),
    ("kubernetes", "remove readOnly", "volumes: [{mountPath: /m, secret: a«, readOnly: false|»}]"),
    (
        "kubernetes",
        "use a separate claim",
        "volumeClaim: a, volumes: [{mountPath: /m, volumeClaim: «a|b», readOnly: false}]",
    ),
    ("kubernetes", "such as /models", "volumes: [{mountPath: «/data|/models», secret: a}]"),
    ("kubernetes", "list the available columns", "table: {«|columns: [age]»}"),
    ("process", "set path", "«volumeClaim: d|path: /d»"),
    ("process", "set file", "secretEnv: [{name: A, «secret: a|file: /a»}]"),
    ("process", "remove key", "secretEnv: [{name: A, file: /a«, key: a|»}]"),
    ("process", "remove it", "«serviceAccountName: a|»"),
    ("process", "remove it, and add the agent's user", "«supplementalGroups: [7]|»"),
    ("process", "list the folders in env", "«volumes: [{mountPath: /m, path: /a}]|env: {MODELS: /a}»"),
    ("slurm", "set path", "volumes: [{mountPath: /m, «secret: a|path: /a»}]"),
    ("slurm", "put the full path in path", "volumes: [{mountPath: /m, path: «/a, subPath: b|/a/b»}]"),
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
