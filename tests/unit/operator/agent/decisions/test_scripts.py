"""A site's policy and its approvals cover a job's script and its arguments."""

from dataclasses import replace
from typing import Any

import pytest
from manifests import silo_entries
from unit.operator.agent.silo import IMAGE, UNASKED, client, site_file
from unit.operator.hub.world import SILOS, World

from umbel.common.contracts.script_command import STAND_IN
from umbel.privacy.terms import JobTerms
from umbel_operator.agent.approvals.details import details
from umbel_operator.agent.decisions.policy import decide
from umbel_operator.agent.decisions.series import JobSeries, check_present
from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.request import request_of

LINE = "train.py --data {data}"


def with_script(script: str) -> Any:
    return client(app={"image": IMAGE, "client": STAND_IN, "script": script})


@pytest.mark.parametrize(
    ("patterns", "script", "reason"),
    [
        ([], LINE, "ClientNotAllowed"),  # although any client is allowed
        (["*"], LINE, "PolicyAllows"),
        ([LINE], f"sample=rows.csv {LINE}", "PolicyAllows"),
        ([LINE], f"{LINE} --upload", "ClientNotAllowed"),
        ([f"{LINE} --epochs ??"], f"{LINE} --epochs 30", "PolicyAllows"),
        ([f"{LINE} --epochs ??"], f"config.n=30 {LINE} --epochs {{n}}", "PolicyAllows"),
        ([f"{LINE} --epochs ??"], f"config.n=300 {LINE} --epochs {{n}}", "ClientNotAllowed"),
        (["train.py --lr {lr} -n 3"], "config.lr=1e-05 config.n=3 train.py --lr {lr} -n {n}", "PolicyAllows"),
        (["train.py --lr {lr} -n 3"], "config.lr=1 config.n=4 train.py --lr {lr} -n {n}", "ClientNotAllowed"),
        (["train.py --lr {lr}"], "config.lr=1 train.py --lr {lr} --upload", "ClientNotAllowed"),
        (["train.py '{epoch}.pt'"], "config.epoch=/x train.py {epoch}.pt", "ClientNotAllowed"),
        (["train.py *"], "other.py --data {data}", "ClientNotAllowed"),
    ],
)
def test_the_policy_names_scripts_with_their_arguments(patterns: list[str], script: str, reason: str) -> None:
    site = site_file(policy={"images": ["*"], **UNASKED, "clients": ["*"], "scripts": patterns})
    assert decide(with_script(script), site, {}).reason == reason


def test_a_refusal_names_the_field() -> None:
    site = site_file(policy={"images": ["*"], **UNASKED})
    assert "policy.scripts" in decide(with_script(LINE), site, {}).message


def test_an_approval_shows_the_arguments_and_counts_for_no_others() -> None:
    approved, other = (request_of(with_script(script)) for script in (LINE, f"{LINE} --upload"))
    assert approved.code == LINE
    assert approved.fingerprint != other.fingerprint


@pytest.mark.parametrize(
    "script",
    [
        "../train.py",
        "sample=/etc train.py",
        "train.py $(TOKEN)",
        "config.a=--up train.py {a}",
        "config.data=/ train.py {data}",
        "a:b",
    ],
)
def test_what_no_manifest_can_ask_for_is_not_read(script: str) -> None:
    with pytest.raises(ValueError, match="script"):
        with_script(script)


MASKS = {"privacy": {"secureAggregation": "Quorum"}}
STUDY = {
    "silos": [*silo_entries(SILOS[:3], "digits"), {"name": SILOS[3], "dataset": "digits", "role": "Evaluate"}],
    "results": {"bySilo": True},
}
WITH_TERMS = {
    "a study under secure aggregation": STUDY | MASKS,
    "spool": {"server": {"spool": "Encrypted"}},
}


def sent_by_the_hub(spec: dict[str, Any], *arguments: str, **config: Any) -> list[federatedclient.FederatedClient]:
    app = {"image": IMAGE, "script": "train.py", "args": ["--data", "{data}", *arguments], "sample": "rows.csv"}
    world = World(app=app | {"config": config}, rounds={"total": 3}, **spec)
    world.settle()
    assert len(world.clients) == len(SILOS)
    return [federatedclient.read(obj) for obj in world.clients.values()]


def verdict(request: federatedclient.FederatedClient) -> tuple[str, str]:
    policy = {"images": ["*"], **UNASKED, "scripts": ["train.py *"], "privacy": {"allowResultsBySilo": True}}
    decision = decide(request, site_file(silo=request.silo, policy=policy, datasets={"digits": {}}), {})
    return decision.reason, decision.detail


@pytest.mark.parametrize("spec", WITH_TERMS.values(), ids=WITH_TERMS)
def test_agents_accept_a_script_whose_job_has_terms(spec: dict[str, Any]) -> None:
    for request in sent_by_the_hub(spec):
        assert request.terms
        assert verdict(request) == ("PolicyAllows", "the policy approves automatically")


def test_only_a_test_silo_is_told_that_it_does_not_train() -> None:
    line = "This silo only evaluates a model. It does not train."
    requests = sent_by_the_hub(STUDY | MASKS)
    assert [sent.silo for sent in requests if line in details(request_of(sent), silo=sent.silo)] == [SILOS[3]]


def test_a_silo_does_not_sign_the_terms_of_peers_with_other_arguments() -> None:
    """With a learning rate of 0 in all other silos, the sum would be one silo's update."""
    training, *_ = sent_by_the_hub(MASKS, "--rate=0.1")
    idle, *_ = sent_by_the_hub(MASKS, "--rate=0")
    assert verdict(replace(idle, terms=training.terms)) == ("InvalidTerms", "client")
    without_arguments = replace(JobTerms.from_text(idle.terms), client=STAND_IN)
    assert verdict(replace(idle, terms=without_arguments.text)) == ("InvalidTerms", "client")


@pytest.mark.parametrize("spec", [STUDY, STUDY | MASKS], ids=["plain", "secure aggregation"])
def test_a_test_silos_terms_say_that_the_job_has_a_script(spec: dict[str, Any]) -> None:
    """Otherwise its client, also one of 0.4.0, declines the task that lets the script run to its end."""
    (request,) = (request for request in sent_by_the_hub(spec) if request.silo == SILOS[3])
    assert JobTerms.from_text(request.terms).client == "umbel.script:app"


@pytest.mark.parametrize("spec", [{}, MASKS, STUDY], ids=["plain", "secure aggregation", "study"])
def test_a_series_frees_only_the_value_that_may_vary(spec: dict[str, Any]) -> None:
    def request(*more: str, lr: float = 0.1, epochs: int = 5) -> Any:
        return request_of(sent_by_the_hub(spec, "{lr}", "{epochs}", *more, lr=lr, epochs=epochs)[0])

    assert request().code == f"sample=rows.csv {LINE} 0.1 5"
    assert request().fingerprint != request(lr=0.2).fingerprint
    series = JobSeries(name="sweep", first=request(), vary=("config.lr",), by="ada", at="")
    assert series.differences(request(lr=0.2)) == []
    assert series.differences(request(epochs=6)) == ["config.epochs"]
    assert series.differences(request("--upload")) == ["client"]
    with pytest.raises(ValueError, match="no such value"):
        check_present("config.rate", request())


@pytest.mark.parametrize("spec", [MASKS, STUDY], ids=["secure aggregation", "study"])
def test_a_silos_values_have_to_be_those_of_the_terms(spec: dict[str, Any]) -> None:
    silos = [{**silo, "config": {"lr": n}} for n, silo in enumerate(spec.get("silos") or silo_entries(SILOS, "digits"))]
    first, *others = sent_by_the_hub(spec | {"silos": silos}, "{lr}", lr=9)
    assert [request_of(request).code[-1] for request in (first, *others)] == [*"0123"]
    for request in others:
        assert verdict(request)[0] == "PolicyAllows"
        assert verdict(replace(request, client=first.client)) == ("InvalidTerms", "client")
