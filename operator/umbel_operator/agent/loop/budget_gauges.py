"""Keeps the agent's metrics of privacy budgets up to date. The ledgers are read regularly, because the administrator's
commands and other agents of the silo write them too."""

import asyncio

from umbel_operator import kube
from umbel_operator.agent.decisions.ledger import Grants, ledger_name
from umbel_operator.agent.loop.metrics import AgentMetrics
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage.audit_record import AuditRecord
from umbel_operator.agent.storage.privacy import DamagedRecord, PrivacyStore, update_grants
from umbel_operator.kube.kubeconfig import AccessError

READ_SECONDS = 15.0


async def keep_budgets(metrics: AgentMetrics, site: SiteFile, store: PrivacyStore, record: AuditRecord | None) -> None:
    """Runs forever. A silo without budgets reads nothing."""
    while any(dataset.budget is not None for dataset in site.datasets.values()):
        await update_budgets(metrics, site, store, record)
        await asyncio.sleep(READ_SECONDS)
    await asyncio.Event().wait()


async def update_budgets(
    metrics: AgentMetrics, site: SiteFile, store: PrivacyStore, record: AuditRecord | None
) -> None:
    """Updates the gauges. A ledger that is not open or cannot be read gets no value for the spent ε, because zero or an
    old value would be too low."""
    try:
        stored = await update_grants(store, lambda unchanged: unchanged)
        grants = stored if record is None else record.completed(stored)
    except OSError, kube.ApiError, AccessError, DamagedRecord:
        grants = Grants()  # a job that needs the ledger logs the fault
    metrics.epsilon.clear()
    for name, dataset in site.datasets.items():
        budget = dataset.budget
        if budget is not None:
            metrics.epsilon_budget.labels(name, budget.unit).set(budget.epsilon)
            ledger = grants.ledgers.get(ledger_name(name, budget))
            if ledger is not None:
                metrics.epsilon.labels(name, budget.unit).set(ledger.epsilon(budget.delta))
