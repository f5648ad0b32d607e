"""What an agent tells its own silo about approvals, refusals, certificates and budgets."""

from pathlib import Path

import pytest

from umbel_operator.agent.decisions.ledger import Ledger
from umbel_operator.agent.loop.budget_gauges import update_budgets
from umbel_operator.agent.loop.metrics import AgentMetrics, OpenJob
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.privacy import GRANTS, PrivacyFolder, update_grants
from umbel_operator.agent.values import identity

WARD = {"dataset": "ward", "unit": "Person"}


def test_open_jobs_are_counted_and_forgotten() -> None:
    metrics = AgentMetrics("1")
    value = metrics.registry.get_sample_value
    waiting = [OpenJob("ApprovalPending"), OpenJob("ApprovalOutdated"), OpenJob("Denied")]
    metrics.show_open_jobs([*waiting, OpenJob("PolicyAllows", 900.0), OpenJob("PolicyAllows", 700.0)])
    names = ("fl_agent_approvals_pending", "fl_agent_certificate_earliest_expiry_timestamp_seconds")
    assert [*map(value, names), value("fl_agent_jobs_refused", {"reason": "Denied"})] == [2, 700, 1]
    metrics.show_open_jobs([])
    assert [*map(value, names), value("fl_agent_jobs_refused", {"reason": "Denied"})] == [0, 0, 0]


@pytest.mark.parametrize("text", ["", "no certificate"])
def test_what_is_no_certificate_has_no_expiry(text: str) -> None:
    assert identity.expiry(text) is None


async def test_a_budget_shows_what_is_spent_only_while_its_ledger_can_be_read(tmp_path: Path) -> None:
    ward = {"path": "/data/ward", "budget": {"unit": "Person", "epsilon": 8, "delta": 1e-6}}
    site = SiteFile.model_validate({"silo": "a", "datasets": {"ward": ward, "free": {"path": "/data/free"}}})
    metrics, store, budget = AgentMetrics("1"), PrivacyFolder(tmp_path), site.datasets["ward"].budget
    assert budget is not None

    async def spent() -> float | None:
        await update_budgets(metrics, site, store, None)
        assert metrics.registry.get_sample_value("fl_agent_privacy_epsilon_budget", WARD) == 8
        return metrics.registry.get_sample_value("fl_agent_privacy_epsilon", WARD)

    assert await spent() is None
    await update_grants(store, lambda grants: grants.with_ledger("ward/Person", Ledger.opened(budget, 3, 0.0)))
    assert await spent() == pytest.approx(3)
    (tmp_path / "privacy" / GRANTS).write_text("damaged")
    assert await spent() is None
    assert b'"free"' not in metrics.text()
