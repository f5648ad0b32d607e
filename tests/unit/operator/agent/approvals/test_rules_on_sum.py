"""A site has to allow an analysis whose thresholds apply to the sum, and its approval says what that means."""

import json
from dataclasses import replace
from typing import Any

import pytest
from unit.operator.agent.private_jobs import MASKED, PLAIN, policy
from unit.operator.agent.silo import client, site_file

from umbel.client.connection.member import RefusedError
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.programs.answering_member import agreed_context
from umbel.wire import umbel_pb2 as pb
from umbel_operator.agent.approval_page.disclosure import leaving
from umbel_operator.agent.approvals.details import details
from umbel_operator.agent.decisions.policy import decide
from umbel_operator.agent.values.request import request_of

ALLOWED = {"allowRulesOnSum": True}


def analysis(terms: JobTerms = MASKED, **settings: Any) -> JobTerms:
    settings = {"results": "Rounded"} | settings
    return replace(terms, program="p:p", analysis={"columns": {"age": {}}, "steps": [{"describe": {}}], **settings})


@pytest.mark.parametrize(
    ("terms", "privacy", "reason"),
    [
        (analysis(rulesApplyTo="Sum"), {}, "PrivacyTooWeak"),
        (analysis(rulesApplyTo="Sum"), ALLOWED | {"minExamples": 11}, "PolicyAllows"),
        (analysis(PLAIN, rulesApplyTo="Sum"), ALLOWED, "InvalidTerms"),
        (analysis(rulesApplyTo="Sum"), ALLOWED | {"minSiloRows": 4}, "PrivacyTooWeak"),
        (analysis(rulesApplyTo="Sum", minSiloRows=4), ALLOWED | {"minSiloRows": 4}, "PolicyAllows"),
        (analysis(), {"minSiloRows": 11}, "PolicyAllows"),
        (analysis(), {"minSiloRows": 12}, "PrivacyTooWeak"),
    ],
)
def test_the_site_decides(terms: JobTerms, privacy: dict[str, Any], reason: str) -> None:
    site = site_file(policy=policy(**privacy), datasets={"named": {"path": "/rows", "table": {"columns": ["age"]}}})
    assert decide(client(terms=terms.text), site, {}).reason == reason


def test_the_approval_says_that_the_silo_trusts_the_hub() -> None:
    usual, trusting = (request_of(client(terms=it.text)) for it in (analysis(), analysis(rulesApplyTo="Sum")))
    assert usual.fingerprint != trusting.fingerprint
    assert ["trusts the hub" in " ".join(details(it)) for it in (usual, trusting)] == [False, True]


@pytest.mark.parametrize(
    ("settings", "words"),
    [({"minSiloRows": 2}, "fewer than 11 usable rows. It then still"), ({"rulesApplyTo": "Sum"}, "a single row")],
)
def test_the_summary_names_the_smallest_part(settings: dict[str, Any], words: str) -> None:
    assert words in str(list(leaving(analysis(**settings), site_file(), request_of(client()))))


def test_the_approval_says_which_rules_apply_and_what_they_count() -> None:
    def said(terms: JobTerms, **table: Any) -> str:
        site = site_file(datasets={"named": {"path": "/rows", "table": {"columns": ["age"], **table}}})
        request = request_of(client(terms=terms.text))
        return f"{list(details(request))} {list(leaving(terms, site, request))}"

    exact, rounded = said(analysis(results="Exact")), said(analysis(), person="id")
    assert all(words in exact for words in ("All other results are exact", "Rows, and not persons"))
    assert all(words in rounded for words in ("all other results are rounded", "Persons: the thresholds count each"))
    assert "WARNING" not in exact + rounded
    assert "WARNING: This analysis has switched the disclosure checks off" in said(replace(analysis(), min_examples=1))


def test_a_client_without_an_agent_insists_on_secure_aggregation() -> None:
    terms = analysis(PLAIN, rulesApplyTo="Sum")
    served = {"analysis_json": json.dumps(terms.analysis), "silos": 3, "min_cohort": 3, "min_examples": 11}
    with pytest.raises(RefusedError, match="Sum needs secure aggregation"):
        agreed_context(PrivacyFile(terms), pb.Welcome(protocol_version=1, config_json="{}", program=served))


def test_a_table_without_data_is_refused_before_the_approval() -> None:
    site = site_file(datasets={"named": {"table": {"columns": ["age"]}}})
    decision = decide(client(terms=analysis().text), site, {})
    assert (decision.reason, "has a table, but no data" in decision.detail) == ("AnalysisNotAllowed", True)
