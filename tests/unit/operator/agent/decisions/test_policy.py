"""A silo runs only what its site file allows."""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.operator.agent.silo import IMAGE, UNASKED, client, site_file

from umbel.status.reasons import REASONS
from umbel_operator.agent.decisions.policy import decide

ALLOWED = "PolicyAllows"


def reason(policy: dict[str, Any] | None = None, *, site: dict[str, Any] | None = None, **spec: Any) -> str:
    given = {"images": ["*"], "requireDigest": False, **UNASKED, **policy} if policy is not None else None
    parts = {**({"policy": given} if given is not None else {}), **(site or {})}
    return decide(client(**spec), site_file(**parts), {}).reason


def test_an_image_that_matches_a_pattern_is_allowed() -> None:
    assert reason() == ALLOWED


@pytest.mark.parametrize(
    ("patterns", "expected"),
    [
        ([], "ImageNotAllowed"),
        (["*"], ALLOWED),
        ([IMAGE], ALLOWED),
        (["registry.example.org/acme/*"], ALLOWED),
        (["*@sha256:*"], ALLOWED),
        (["registry.example.org/acme/ct"], "ImageNotAllowed"),
        (["REGISTRY.example.org/*"], "ImageNotAllowed"),
        (["acme/*", "registry.example.org/*"], ALLOWED),
    ],
)
def test_images(patterns: list[str], expected: str) -> None:
    assert reason({"images": patterns}) == expected


def test_without_a_policy_nothing_runs() -> None:
    assert reason(site={"policy": {}}) == "ImageNotAllowed"


def test_by_default_an_allowed_client_needs_an_approval() -> None:
    assert reason(site={"policy": {"images": ["*"]}}) == "ApprovalPending"


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ({"clients": ["ct.*"]}, ALLOWED),
        ({"clients": ["other.*"]}, "ClientNotAllowed"),
        ({"namespaces": ["default", "team-*"]}, ALLOWED),
        ({"namespaces": ["team-*"]}, "NamespaceNotAllowed"),
        ({"jobs": ["digits"]}, ALLOWED),
        ({"jobs": ["ct-*"]}, "JobNotAllowed"),
        ({"jobs": []}, "JobNotAllowed"),
    ],
)
def test_clients_namespaces_and_jobs(policy: dict[str, Any], expected: str) -> None:
    assert reason(policy) == expected


@pytest.mark.parametrize(
    ("dataset", "expected"),
    [
        ({}, ALLOWED),
        ({"jobs": ["digits"], "namespaces": ["default"]}, ALLOWED),
        ({"jobs": ["ct"]}, "DatasetNotAllowed"),
        ({"namespaces": ["team"]}, "DatasetNotAllowed"),
    ],
)
def test_datasets(dataset: dict[str, Any], expected: str) -> None:
    assert reason(site={"datasets": {"named": dataset}}) == expected


@pytest.mark.parametrize(
    ("datasets", "remedy"),
    [
        ({"other": {}}, "add datasets.named to the site file"),
        ({"named": {"jobs": ["ct"]}}, "add digits to datasets.named.jobs"),
        ({"named": {"namespaces": ["team"], "jobs": ["digits"]}}, "add default to datasets.named.namespaces"),
    ],
)
def test_a_refused_dataset_names_the_setting_that_would_allow_it(datasets: dict[str, Any], remedy: str) -> None:
    assert decide(client(), site_file(datasets=datasets), {}).detail.endswith(remedy)


def test_an_unknown_dataset() -> None:
    assert reason(dataset="elsewhere") == "UnknownDataset"


def test_a_client_of_another_silo() -> None:
    assert reason(silo="hospital-b") == "OtherSilo"


@pytest.mark.parametrize(
    ("asked", "expected"),
    [
        ({}, ALLOWED),
        ({"limits": {"cpu": "4", "memory": "8Gi"}}, ALLOWED),
        ({"limits": {"cpu": "4000m"}}, ALLOWED),
        ({"limits": {"cpu": "4001m"}}, "OverCeiling"),
        ({"requests": {"memory": "9Gi"}}, "OverCeiling"),
        ({"limits": {"memory": "8589934592"}}, ALLOWED),
        ({"limits": {"memory": "8589934593"}}, "OverCeiling"),
        ({"limits": {"nvidia.com/gpu": "1"}}, "OverCeiling"),
        ({"limits": {"ephemeral-storage": "1Ti"}}, ALLOWED),
        ({"limits": {"cpu": "1e99"}}, "InvalidSpec"),
    ],
)
def test_ceilings(asked: dict[str, Any], expected: str) -> None:
    pods = {"ceilings": {"cpu": 4, "memory": "8Gi", "nvidia.com/gpu": 0}}
    assert reason(site={"pods": pods}, resources=asked) == expected


@pytest.mark.parametrize(
    ("image", "expected"),
    [
        (IMAGE, ALLOWED),
        ("registry.example.org/acme/ct:1", "ImageNotPinned"),
        ("registry.example.org/acme/ct", "ImageNotPinned"),
    ],
)
def test_a_tag_is_refused_unless_the_policy_allows_tags(image: str, expected: str) -> None:
    app = {"image": image, "client": "ct.client:app"}
    assert reason(site={"policy": {"images": ["*"], **UNASKED}}, app=app) == expected
    assert reason({"requireDigest": False}, app=app) == ALLOWED


@pytest.mark.parametrize("rest", ["/other:latest", ":latest", "0"])
def test_a_digest_pins_an_image_only_at_the_end_of_its_name(rest: str) -> None:
    """The schema refuses such names too. The policy must not rely on that, since it also decides on stored requests."""
    request = replace(client(), image=IMAGE + rest)
    assert decide(request, site_file(policy={"images": ["*"], **UNASKED}), {}).reason == "ImageNotPinned"


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ({"maxSeconds": 86_400}, ALLOWED),
        ({"maxSeconds": 86_399}, "TooLong"),
        ({"privacy": {"minCohort": 3, "minExamples": 11}}, ALLOWED),
        ({"privacy": {"minCohort": 4}}, "PrivacyTooWeak"),
        ({"privacy": {"minExamples": 12}}, "PrivacyTooWeak"),
    ],
)
def test_the_floors_that_a_job_must_declare(policy: dict[str, Any], expected: str) -> None:
    assert reason(policy) == expected


def test_the_hub_is_told_a_reason_and_nothing_of_the_site_file() -> None:
    policy = {**UNASKED, "images": ["secret.example.org/*"], "clients": ["hidden.*"]}
    for name in ("elsewhere", "named"):
        decision = decide(client(dataset=name), site_file(policy=policy), {})
        assert decision.message == REASONS[decision.reason].message
    ceilings = {"pods": {"ceilings": {"memory": "7Gi"}}}
    over = decide(client(resources={"limits": {"memory": "9Gi"}}), site_file(**ceilings), {})
    assert "7Gi" in over.detail
    assert "7Gi" not in over.message


@given(st.from_regex(r"[ab]{1,2}([/.:][ab]{1,2}){0,3}", fullmatch=True))
def test_only_an_explicit_star_allows_everything(image: str) -> None:
    spec = {"app": {"image": image, "client": "ct.client:app"}}
    assert reason({"images": ["a"]}, **spec) == (ALLOWED if image == "a" else "ImageNotAllowed")
    assert reason({"images": ["*"]}, **spec) == ALLOWED


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("10.96.3.4:8443", ALLOWED),
        ("10.97.3.4:8443", "ServerNotAllowed"),
        ("10.96.3.4:5432", "ServerNotAllowed"),
        ("hub.example.org:8443", "ServerNotAllowed"),
    ],
)
def test_a_server_needs_a_listed_address_and_port(address: str, expected: str) -> None:
    server = {"url": f"grpcs://{address}", "name": "digits.default.umbel.internal"}
    assert reason({"servers": [{"cidr": "10.96.0.0/16", "ports": [8443]}]}, server=server) == expected
