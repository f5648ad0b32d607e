"""Tells the administrator what approving a job takes from a dataset's privacy budget. Pure."""

from umbel_operator.agent.decisions import terms as job_terms
from umbel_operator.agent.decisions.ledger import Grants, ledger_name, rounded_up
from umbel_operator.agent.privacy.granting import job_key
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.request import ApprovalRequest


def spending(request: ApprovalRequest, site: SiteFile, grants: Grants) -> str:
    """Returns the job's own ε and the amount that the ledger debits for it; "" if the job has no noise or the dataset
    no budget.

    The two differ, because a ledger counts at the budget's δ and at one Rényi order for all jobs.
    """
    dataset = site.datasets.get(request.dataset)
    noise = job_terms.noise_in(request.terms)
    if noise is None or dataset is None:
        return ""
    budget = dataset.budget
    if budget is None:
        return ""
    opening = f"The job's own epsilon is {noise.epsilon:g}, at delta {noise.delta:g}."
    ledger = grants.ledgers.get(ledger_name(request.dataset, budget))
    if ledger is None:
        return f"{opening} It cannot start, because {request.dataset} has no open ledger."
    now = rounded_up(ledger.epsilon(budget.delta))
    limit = f"of {budget.epsilon:g}, at delta {budget.delta:g}"
    if job_key(request.name, request.uid) in grants.states:
        return f"{opening} It has started before, and the ledger of {request.dataset} stands at {now} {limit}."
    cost = ledger.cost_of(noise, budget)
    then = rounded_up(ledger.epsilon(budget.delta, cost))
    if not ledger.has_room(budget, cost):
        return f"{opening} It cannot start: it would take the ledger of {request.dataset} from {now} to {then} {limit}."
    return f"{opening} It takes the ledger of {request.dataset} from {now} to {then} {limit}."
