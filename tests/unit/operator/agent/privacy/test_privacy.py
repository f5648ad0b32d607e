"""What a silo enforces of a job's terms, and its ledgers. The folders are real; no client is started."""

import asyncio
import math
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from scipy.special import logsumexp
from scipy.stats import norm
from unit.operator.agent.private_jobs import BUDGET, MASKED, PLAIN, Silo, noisy, policy
from unit.operator.agent.silo import UID, client, site_file

from umbel.errors import CliError
from umbel.privacy.endorsement import endorser
from umbel.privacy.terms import JobTerms
from umbel_operator.agent.approvals.details import details
from umbel_operator.agent.backends.process.process_client import ProcessClient
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.decisions.ledger import Ledger
from umbel_operator.agent.decisions.policy import decide
from umbel_operator.agent.settings.privacy import DatasetBudget
from umbel_operator.agent.settings.site import SiteError
from umbel_operator.agent.storage.privacy import PrivacyFolder
from umbel_operator.agent.values import identity
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.request import client_of, request_of

PINS = {name: "sha256:" + name * 64 for name in "bc"}
MORE_PINS = {**PINS, "d": "sha256:" + "d" * 64}


@pytest.mark.parametrize(
    ("terms", "level", "peers", "reason"),
    [
        (MASKED, "Everyone", PINS, "PolicyAllows"),
        (MASKED, "Quorum", "Hub", "PolicyAllows"),
        (replace(MASKED, secure_aggregation="Quorum"), "Quorum", MORE_PINS, "PolicyAllows"),
        (MASKED, "Quorum", MORE_PINS, "PeersNotPinned"),
        (MASKED, "Quorum", {"b": PINS["b"]}, "PeersNotPinned"),
        (replace(MASKED, secure_aggregation="Quorum"), "Everyone", PINS, "PrivacyTooWeak"),
        (noisy(1), "Quorum", "Hub", "PrivacyTooWeak"),
        (None, "Quorum", "Hub", "PrivacyTooWeak"),
        (replace(MASKED, image="other"), None, None, "InvalidTerms"),
        (replace(MASKED, client="other:app"), None, None, "InvalidTerms"),
        (replace(MASKED, client="another:app"), None, None, "InvalidTerms"),
        (replace(MASKED, min_cohort=1), None, None, "InvalidTerms"),
        (replace(MASKED, threshold=2), None, None, "InvalidTerms"),
        (replace(MASKED, silos={**MASKED.silos, "d": {}}), None, None, "InvalidTerms"),
        (replace(MASKED, silos={name: {} for name in "bcd"}), None, None, "InvalidTerms"),
        (replace(MASKED, silos=7), None, None, "InvalidTerms"),
        (replace(MASKED, secure_aggregation="Some"), None, None, "InvalidTerms"),
        (noisy(-1), None, None, "InvalidTerms"),
        (noisy(math.nan), None, None, "InvalidTerms"),
    ],
)
def test_the_policy_checks_terms(terms: JobTerms | None, level: str | None, peers: Any, reason: str) -> None:
    site = site_file(policy=policy(secureAggregation=level, peers=peers))
    assert decide(client(terms=terms and terms.text), site, {}).reason == reason


def test_a_quorum_has_to_be_a_majority_of_the_roster() -> None:
    eight = replace(MASKED, secure_aggregation="Quorum", silos={name: {} for name in ("hospital-a", *"bcdefgh")})
    site = site_file(policy=policy())
    requests = {threshold: client(terms=replace(eight, threshold=threshold).text) for threshold in range(10)}
    assert [threshold for threshold, request in requests.items() if decide(request, site, {}).allowed] == [5, 6, 7, 8]


@pytest.mark.parametrize("terms", [None, MASKED, noisy(1, "Member")])
def test_a_data_set_with_a_budget_needs_noise_of_its_unit(terms: JobTerms | None) -> None:
    site = site_file(datasets={"named": {"budget": BUDGET}})
    assert decide(client(terms=terms and terms.text), site, {}).reason == "PrivacyTooWeak"


@pytest.mark.parametrize(
    ("privacy", "words"),
    [
        ({"secureAggregation": "Quorum"}, "sets secureAggregation without peers"),
        ({"peers": PINS}, "allows jobs without secure aggregation"),
        ({"secureAggregation": "Quorum", "peers": {"b": "sha256:12"}}, "peers: must be Hub or a mapping"),
    ],
)
def test_half_a_setting_is_refused(privacy: dict[str, Any], words: str) -> None:
    with pytest.raises(SiteError, match=words):
        site_file(policy=policy(**privacy))


def test_an_approval_shows_and_binds_terms_and_the_earlier_job() -> None:
    earlier = {"name": "before", "uid": "12345678-9"}
    analysis = replace(MASKED, program="p:p", analysis={"steps": [{"glm": {"formula": "y ~ \x1b[2J"}}]})
    asked = [client(), client(terms=MASKED.text), client(terms=analysis.text), client(continues=earlier)]
    asked.append(client(continues={**earlier, "uid": "other"}))
    requests = [request_of(one) for one in asked]
    assert len({one.fingerprint for one in requests}) == len(asked)
    assert [request_of(client_of(one, "hospital-a")) for one in requests] == requests
    plain, masked, analysed, continued, _ = ("\n".join(details(one)) for one in requests)
    assert not plain
    assert yaml.safe_load(masked)["terms"]["silos"]["b"] == {"lr": 0}
    assert "can still reveal single rows" in analysed
    assert "y ~ " in analysed
    assert "\x1b" not in analysed
    assert "continues default/before (12345678)" in continued


@pytest.mark.parametrize(
    ("table", "step", "reason"),
    [
        ({"columns": ["Age", "died"]}, {"describe": {}}, "PolicyAllows"),
        ({"columns": ["age"]}, {"describe": {}}, "AnalysisNotAllowed"),
        ({"columns": ["age", "died"], "allowExactResults": None}, {"describe": {}}, "AnalysisNotAllowed"),
        (None, {"describe": {}}, "AnalysisNotAllowed"),
        ({"columns": ["age", "died"]}, {"trees": {"target": "died"}}, "AnalysisNotAllowed"),
        ({"columns": ["age", "died"], "allowTrees": True}, {"trees": {"target": "died"}}, "PolicyAllows"),
        ({"columns": ["age", "died"]}, "describe", "InvalidTerms"),
    ],
)
def test_an_analysis_gets_only_what_is_on_offer(table: Any, step: Any, reason: str) -> None:
    terms = replace(PLAIN, program="p:p", analysis={"columns": {"age": {}, "died": {}}, "steps": [step]})
    table = table and {"allowExactResults": True} | table
    assert (
        decide(client(terms=terms.text), site_file(datasets={"named": {"path": "/rows", "table": table}}), {}).reason
        == reason
    )


def test_a_job_does_not_continue_one_that_could_see_more() -> None:
    site = site_file(datasets={"named": {}, "ward": {"jobs": ["trusted"]}})
    reasons = [decide(client(continues={"name": name, "uid": "1"}), site, {}).reason for name in ("other", "trusted")]
    assert reasons == ["PolicyAllows", "ContinuingNotAllowed"]


@pytest.mark.parametrize(("peers", "said"), [(PINS, "Pinned"), ("Hub", "HubVouches")])
def test_a_client_gets_terms_pins_and_an_endorsement_of_its_key(tmp_path: Path, peers: Any, said: str) -> None:
    silo = Silo(tmp_path, secureAggregation="Quorum", peers=peers)
    printed = silo.command("fingerprint").strip()
    for _ in range(2):
        assert silo.run("job", MASKED) == "PolicyAllows"
        handed, tls = silo.handed("job"), silo.started["job"].folder / "tls"
        assert (handed.terms, handed.peers) == (MASKED, PINS if peers == PINS else None)
        key = identity.load_key((tls / "tls.key").read_bytes()).public_key()
        assert endorser(handed.endorsement, UID, MASKED.digest, "hospital-a", key) == printed
        (tls / "tls.key").unlink()
    assert silo.conditions["PeersPinned"] == said


@pytest.mark.parametrize(("unit", "reason"), [("Person", "PolicyAllows"), ("Example", "PrivacyTooWeak")])
def test_a_budget_for_persons_refuses_a_job_that_protects_only_rows(unit: str, reason: str) -> None:
    site = site_file(datasets={"named": {"budget": {**BUDGET, "unit": "Person"}}}, policy=policy())
    assert decide(client(terms=noisy(1, unit).text), site, {}).reason == reason


def test_a_job_for_persons_is_debited_from_the_existing_budget_for_examples(tmp_path: Path) -> None:
    """Gaussian noise against twice the sensitivity costs as much as four jobs do. The bound that also holds for
    sampled batches is a little higher, and needs the client to keep its allowance at twice the ledger's order."""
    (tmp_path / "other").mkdir()
    for_persons, for_examples = Silo(tmp_path), Silo(tmp_path / "other")
    for silo, unit, jobs in ((for_persons, "Person", 1), (for_examples, "Example", 4)):
        silo.open()
        for number in range(jobs):
            assert silo.run(f"job-{number}", noisy(2, unit)) == "PolicyAllows"
    assert for_examples.spent() <= for_persons.spent() <= 1.05 * for_examples.spent()
    assert for_persons.handed("job-0").ledger_order == 2 * for_examples.handed("job-0").ledger_order
    assert for_persons.run("another", noisy(4, "Person")) == "BudgetSpent"


@pytest.mark.parametrize("order", [1.5, 4, 20])
@pytest.mark.parametrize(("rate", "multiplier"), [(1, 3), (0.3, 1), (0.01, 0.7), (0.001, 4)])
def test_the_debit_of_a_job_for_persons_covers_a_row_that_reverses_its_gradient(
    order: float, rate: float, multiplier: float
) -> None:
    """The divergences of one step are integrated numerically."""
    points, width = np.linspace(-200, 200, 40_001, retstep=True)

    def divergence(at: float, *gradients: int) -> float:
        one, other = (
            logsumexp([norm.logpdf(points, mean, multiplier) for mean in (0, it)], 0, [[1 - rate], [rate]])
            for it in gradients
        )
        return (logsumexp(at * one + (1 - at) * other) + math.log(width)) / (at - 1)

    ledger, noise, budget = Ledger(order=order), noisy(1, "Person").noise, DatasetBudget.model_validate(BUDGET)
    kept = noise.allowance.at(ledger.order_for(noise, budget))
    steps = kept.cost / divergence(kept.order, 1, 0)  # as many as the client could take
    assert steps * divergence(order, 1, -1) <= ledger.cost_of(noise, budget)


@pytest.mark.parametrize("demanded", [False, True])
def test_the_client_is_told_if_the_site_demands_a_declared_loss(demanded: bool, tmp_path: Path) -> None:
    silo = Silo(tmp_path, declaredLoss=demanded)
    assert silo.run("job", noisy(1)) == "PolicyAllows"
    assert silo.handed("job").declared_loss == demanded


def test_a_client_restarts_when_the_site_begins_to_demand_a_declared_loss() -> None:
    asked, sites = client(terms=noisy(1).text), (site_file(policy=policy(declaredLoss=it)) for it in (False, True))
    before, after = (client_variables.of_job(asked, site) for site in sites)
    assert before != after


def test_jobs_add_up_until_the_budget_is_spent(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    assert silo.run("first", noisy(4)) == "BudgetSpent", "a missing ledger counts as spent"
    silo.open()
    for name in ("first", "first", "second", "third"):
        assert silo.run(name, noisy(4)) == "PolicyAllows"
    # The ε of Gaussian noise from Mironov's formula, with the conversion of Balle et al., at the ledger's order.
    order, z = silo.handed("first").ledger_order or 0, noisy(4).noise.allowance.noise_multiplier
    expected = 3 * order / (2 * z**2) + math.log(1 - 1 / order) - math.log(1e-5 * order) / (order - 1)
    assert silo.spent() == pytest.approx(expected, rel=1e-3)
    shutil.rmtree(silo.started["first"].folder)
    assert silo.run("fourth", noisy(4)) == "BudgetSpent"
    assert "fourth" not in silo.started
    assert "default/first" in silo.command("ledger")
    with pytest.raises(CliError, match="already has a ledger"):
        silo.open()


def test_of_jobs_at_once_only_those_start_that_fit(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    silo.open()

    async def together() -> list[str]:
        return await asyncio.gather(*(silo.passes(f"job-{number}", noisy(8)) for number in range(4)))

    assert sorted(asyncio.run(together())) == [*3 * ["BudgetSpent"], "PolicyAllows"]
    assert (len(silo.started), silo.spent()) == (1, 8)


def test_what_was_spent_before_a_ledger_was_opened_counts(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    silo.open(7.5)
    assert (silo.run("job", noisy(4)), silo.spent()) == ("BudgetSpent", 7.5)


def test_nothing_starts_without_its_debit_or_with_another_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    silo = Silo(tmp_path)
    silo.open()

    def full(*_: object) -> bool:
        raise OSError("the disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(PrivacyFolder, "_replace", full)
        with pytest.raises(BackendError, match="ledgers"):
            silo.run("job", noisy(4))
    assert not silo.started
    assert silo.run("job", noisy(4)) == "PolicyAllows"
    once = silo.spent()
    assert silo.run("job", noisy(4.1)) == "PolicyAllows"
    assert silo.spent() > once, "other noise under the same uid"
    shutil.rmtree(silo.started.pop("job").folder / "state")
    assert (silo.run("job", noisy(4)), silo.started) == ("StateLost", {})
    assert silo.run("later", noisy(1), continues={"name": "job", "uid": UID}) == "ContinuingNotAllowed"
    assert silo.run("new", noisy(1)) == "PolicyAllows", "a new job, as the message advises"
    (silo.state / "privacy/ledgers.json").write_text("{")
    with pytest.raises(BackendError, match="ledgers"):
        silo.run("other", noisy(1))


def test_the_debit_waits_for_the_preflight_and_is_not_taken_back(tmp_path: Path) -> None:
    (silo := Silo(tmp_path)).open()
    for preflight, undebited in ((True, True), (False, False), (True, False)):
        assert silo.run("job", noisy(2), preflight=preflight) == "PolicyAllows"
        assert (silo.handed("job").undebited, silo.spent() == 0) == (undebited, undebited)
    assert silo.run("too-much", noisy(100), preflight=True) != "PolicyAllows"


def test_a_client_that_runs_is_debited_after_the_preflight(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (silo := Silo(tmp_path)).open()
    silo.run("job", noisy(2), preflight=True)
    monkeypatch.setattr(ProcessClient, "runs", True)  # a stand-in for its process
    silo.run("job", noisy(2), preflight=False)
    assert silo.spent() >= 2
