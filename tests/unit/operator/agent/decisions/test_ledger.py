"""A ledger never shows less than was spent, and an approval shows what a job takes from it."""

import json
import math
from pathlib import Path
from typing import Any

import pytest
from unit.manifest.manifests import resolved
from unit.operator.agent.private_jobs import BUDGET, Silo, noisy
from unit.operator.agent.silo import client

from umbel.errors import CliError
from umbel.manifest.checks.risks import risks
from umbel.privacy.terms import JobTerms
from umbel_operator.agent.approvals.details import details
from umbel_operator.agent.decisions.ledger import Debit, rounded_up
from umbel_operator.agent.settings.site import load
from umbel_operator.agent.values.request import request_of, requests_text

# What `umbel agent ledger --open named --spent …` of Umbel 0.2.0 stored for a budget of ε 8 at δ 1e-5.
ORDER, STORED_COSTS = 3.85, {1: 0.0, 3: 0.0, 6: 2.7341393060645602}


@pytest.mark.parametrize("spent", [0.01, 0.5, 3, 7.9, 8, 20])
def test_a_ledger_shows_what_it_was_opened_with_and_has_no_room_for_a_whole_budget(
    tmp_path: Path, spent: float
) -> None:
    silo = Silo(tmp_path)
    silo.open(spent)
    assert silo.spent() == spent
    assert silo.run("job", noisy(8)) == "BudgetSpent"


def test_the_opening_costs_what_a_job_of_that_epsilon_costs(tmp_path: Path) -> None:
    opened, used = Silo(tmp_path / "opened"), Silo(tmp_path / "used")
    opened.open(3)
    used.open()
    assert {used.run("first", noisy(3)), used.run("next", noisy(2)), opened.run("next", noisy(2))} == {"PolicyAllows"}
    assert opened.spent() == used.spent()


@pytest.mark.parametrize("spent", STORED_COSTS)
def test_a_ledger_of_0_2_shows_at_least_what_it_was_opened_with(tmp_path: Path, spent: float) -> None:
    silo = Silo(tmp_path)
    debits = {"": {"job": "(before)", "cost": STORED_COSTS[spent], "time": 1.8e9}}
    (silo.state / "privacy").mkdir()
    stored = {"ledgers": {"named/Example": {"order": ORDER, "debits": debits}}, "states": {}}
    (silo.state / "privacy/ledgers.json").write_text(json.dumps(stored))
    assert spent <= silo.spent() <= max(spent, 3.4)
    assert silo.run("whole", noisy(8)) == "BudgetSpent"
    assert silo.run("small", noisy(1)) == "PolicyAllows"
    assert silo.spent() > spent


def test_no_stored_debit_gives_budget_back() -> None:
    with pytest.raises(ValueError, match="cost"):
        Debit.model_validate({"job": "default/study", "cost": -0.5, "time": 1.8e9})


def test_what_is_spent_has_to_be_a_number(tmp_path: Path) -> None:
    with pytest.raises(CliError, match="--spent nan: not a number"):
        Silo(tmp_path).open(math.nan)


def test_epsilon_is_rounded_up() -> None:
    assert [rounded_up(it) for it in (0, 1.00001, 0.0123401, 8 + 1e-12, 999.99)] == [
        "0",
        "1.001",
        "0.01235",
        "8",
        "1000",
    ]


def test_pending_shows_the_epsilon_of_the_job_and_that_of_the_ledger(tmp_path: Path) -> None:
    silo = Silo(tmp_path)
    silo.file.write_text(silo.file.read_text().replace('"Auto"', '"Manual"').replace("false}", "true}"))
    assert load(silo.file, "process").policy.approval == "Manual"
    request = request_of(client(terms=noisy(4).text))
    (silo.state / "approvals").mkdir()
    (silo.state / "approvals/requests.json").write_text(requests_text({request.name: request}))
    assert "named has no open ledger" in silo.command("pending")
    silo.open(2)
    shown = silo.command("pending")
    assert silo.run("job", noisy(4)) == "PolicyAllows"
    assert "The job's own epsilon is 4, at delta 1e-05." in shown
    assert f"It takes the ledger of named from 2 to {silo.spent()} of 8, at delta 1e-05." in shown


@pytest.mark.parametrize(
    ("noise", "field"),
    [({}, None), ({"epsilon": 1000}, "epsilon"), ({"delta": 0.1}, "delta"), ({"unit": "Member"}, "unit")],
)
def test_a_setting_that_protects_little_gets_a_warning_on_the_approval_and_in_a_dry_run(
    noise: dict[str, Any], field: str | None
) -> None:
    job = resolved(spec__privacy__differentialPrivacy={**BUDGET, "clip": 1, **noise})
    wanted = [f"spec.privacy.differentialPrivacy.{field}"] if field else []
    assert [risk.field for risk in risks(job)] == wanted
    lines = details(request_of(client(terms=JobTerms.of(job).text)))
    assert [line.split(": ")[1] for line in lines if line.startswith("WARNING")] == wanted
