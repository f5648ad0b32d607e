"""A silo approves a job's preparation together with its training."""

from dataclasses import replace
from typing import Any

import pytest
from unit.operator.agent.private_jobs import PLAIN, policy
from unit.operator.agent.silo import client, site_file

from umbel.manifest.checks.programs import runs_program
from umbel.manifest.preparation import USUAL_APP
from umbel.privacy.terms import NoiseTerms
from umbel.tables.settings import TableSettings
from umbel_operator.agent.approval_page.disclosure import leaving
from umbel_operator.agent.approvals.details import details
from umbel_operator.agent.decisions.policy import decide
from umbel_operator.agent.decisions.series import obstacle
from umbel_operator.agent.values.request import request_of

USUAL = {**USUAL_APP, "scaling": True, "silos": ["a", "b", "c"]}


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"preparation": USUAL}, "PolicyAllows"),
        ({"preparation": {"fromModel": True}}, "PolicyAllows"),
        ({"preparation": USUAL | {"client": "other:questions"}}, "ClientNotAllowed"),
        ({"preparation": USUAL | {"unknown": 1}}, "InvalidTerms"),
        ({"preparation": USUAL | {"silos": 3}}, "InvalidTerms"),
        ({"preparation": {"silos": ["a"]}}, "InvalidTerms"),
        ({"preparation": USUAL, "noise": NoiseTerms("Example", 1.0, 1e-6, 1.0, 3, 3)}, "InvalidTerms"),
    ],
)
def test_the_policy_checks_it(changes: dict[str, Any], reason: str) -> None:
    site = site_file(policy=policy() | {"clients": [PLAIN.client]})
    assert decide(client(terms=replace(PLAIN, **changes).text), site, {}).reason == reason


def test_the_approval_shows_it_and_no_series_covers_it() -> None:
    terms = replace(PLAIN, preparation=USUAL)
    request = request_of(client(terms=terms.text))
    assert "scaling: true" in " ".join(details(request))
    said = str(list(leaving(terms, site_file(), request)))
    assert "before the training" in said
    assert "Model updates" in said
    assert "cannot be approved as a series" in obstacle(request, site_file())


def test_a_test_silo_is_not_told_that_it_sends_sums() -> None:
    site = site_file()
    terms = replace(PLAIN, preparation=USUAL, test_silos={site.silo: {}})
    assert "before the training" not in str(list(leaving(terms, site, request_of(client(terms=terms.text)))))


def test_a_job_that_prepares_with_an_analysis_is_still_a_training() -> None:
    assert runs_program({"analysis": {}})
    assert not runs_program({"analysis": {}, "prepare": {"analysis": True}})


@pytest.mark.parametrize(
    ("preparation", "counts_persons"),
    [(USUAL, True), (USUAL | {"scaling": False, "vocabulary": {}}, False), (None, False)],
)
def test_the_approval_says_where_rows_are_counted(preparation: dict[str, Any] | None, counts_persons: bool) -> None:
    terms = replace(PLAIN, preparation=preparation)
    request = request_of(client(terms=terms.text))
    table = TableSettings(person="id")
    site = site_file()
    dataset = site.datasets[request.dataset].model_copy(update={"table": table})
    said = str(list(leaving(terms, site.model_copy(update={"datasets": {request.dataset: dataset}}), request)))
    assert "count rows, and not persons" in said
    assert ("The preparation counts persons" in said) == counts_persons
    assert ("person" in table.for_client(None, preparation)) == counts_persons
