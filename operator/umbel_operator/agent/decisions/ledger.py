"""The silo's record of what jobs have been granted. It outlives them. Pure.

A ledger adds up Rényi costs at one order, which is fixed when it is opened. So its ε also holds for jobs that were
chosen after the results of earlier ones.
"""

import math
from collections.abc import Iterator

from pydantic import BaseModel, ConfigDict, Field

from umbel.privacy.rdp_accountant import Allowance, epsilon_at, gaussian_epsilon
from umbel.privacy.terms import NoiseTerms
from umbel_operator.agent.settings.privacy import DatasetBudget

STATES_KEPT = 2000  # an older job that comes back with a new state is debited again
ROUNDING = 1e-9  # so that one job may have the whole budget
LEAST_EPSILON = 0.01  # the least that a job can have
OPENING = "opening"  # the key of the debit with which a ledger was opened


class StoredModel(BaseModel):
    """The base class of the privacy records that the agent stores."""

    model_config = ConfigDict(frozen=True, extra="forbid", allow_inf_nan=False)


class Debit(StoredModel):
    """The privacy budget that one job has spent.

    Attributes:
        job: The job as namespace/name.
        time: The Unix time of the debit.
    """

    job: str
    cost: float = Field(ge=0)
    time: float


class Ledger(StoredModel):
    """The record of what jobs have spent of one dataset's budget.

    Attributes:
        debits: The debits, by a key that identifies one job with one state.
    """

    order: float = Field(gt=1)
    debits: dict[str, Debit] = Field(default_factory=dict)

    @classmethod
    def opened(cls, budget: DatasetBudget, spent: float, now: float) -> Ledger:
        """Returns a new ledger for a budget.

        Args:
            spent: The ε that earlier jobs have used. It is debited like a single job with that ε.
        """
        empty = cls(order=Allowance.of(budget.epsilon, budget.delta).order)
        if not spent:
            return empty
        return empty.debited(OPENING, Debit(job="(before)", cost=empty._gaussian_cost(spent, budget.delta), time=now))

    def cost_of(self, noise: NoiseTerms, budget: DatasetBudget) -> float:
        """Returns what a job is debited. Its client adds enough noise to keep the job's allowance at `order_for`.

        A job for persons compares a person's contribution with none, while one row changes that contribution into
        another. Let P and Q be the job's outputs with and without the row, R those without the person, and D(a) the
        Rényi divergence at order a. By the Cauchy-Schwarz inequality,

            D(a)(P, Q) <= (a - 1/2) / (a - 1) * D(2a)(P, R) + D(2a - 1)(R, Q)

        and both terms on the right are at most the job's cost at order 2a, since D grows with the order.
        """
        cost = noise.allowance.at(self.order_for(noise, budget)).cost
        return cost if noise.unit == budget.unit else ((self.order - 0.5) / (self.order - 1) + 1) * cost

    def order_for(self, noise: NoiseTerms, budget: DatasetBudget) -> float:
        """Returns the order at which a job's client has to keep its allowance, for `cost_of` to hold."""
        return self.order if noise.unit == budget.unit else 2 * self.order

    def epsilon(self, delta: float, more: float = 0.0) -> float:
        """Returns the ε that is spent, with a cost of ``more`` added."""
        costs = self._upgrade_costs(delta)
        cost = math.fsum(costs.values())
        if not more and costs.keys() <= {OPENING}:
            return self._opening_epsilon(cost, delta)
        return epsilon_at(self.order, cost + more, delta)

    def history(self, delta: float) -> Iterator[tuple[Debit, float]]:
        """Yields each debit with the ε that was spent after it."""
        so_far = Ledger(order=self.order)
        for key, debit in self.debits.items():
            so_far = so_far.debited(key, debit)
            yield debit, so_far.epsilon(delta)

    def _upgrade_costs(self, delta: float) -> dict[str, float]:
        """Returns each debit's cost in today's form. The stored debits stay, since the audit record has their keys.

        Umbel 0.2 stored the opening ε less the conversion term, or zero if that was negative, under an empty key.
        Adding the term again gives that ε, or the most that it can have been.
        """
        costs = {key: debit.cost for key, debit in self.debits.items()}
        if "" in costs:
            opening_epsilon = epsilon_at(self.order, max(costs.pop(""), ROUNDING), delta)
            costs[OPENING] = costs.get(OPENING, 0.0) + self._gaussian_cost(opening_epsilon, delta)
        return costs

    def _gaussian_cost(self, epsilon: float, delta: float) -> float:
        return Allowance.of(max(epsilon, LEAST_EPSILON), delta).at(self.order).cost

    def _opening_epsilon(self, cost: float, delta: float) -> float:
        """The inverse of `_gaussian_cost`: until a job is debited, a ledger shows the ε with which it was opened."""
        return gaussian_epsilon(Allowance(self.order, cost).precision, delta)

    def has_room(self, budget: DatasetBudget, cost: float) -> bool:
        return self.epsilon(budget.delta, cost) <= budget.epsilon * (1 + ROUNDING)

    def debited(self, key: str, debit: Debit) -> Ledger:
        return Ledger(order=self.order, debits={**self.debits, key: debit})


class Grants(StoredModel):
    """The silo's privacy records: what each dataset has spent, and which jobs were started.

    Attributes:
        ledgers: The ledgers, by `ledger_name`.
        states: For each job with terms, the state with which the job was started in this silo.
    """

    ledgers: dict[str, Ledger] = Field(default_factory=dict)
    states: dict[str, str] = Field(default_factory=dict)

    def with_ledger(self, name: str, ledger: Ledger) -> Grants:
        return Grants(ledgers={**self.ledgers, name: ledger}, states=self.states)

    def with_state(self, job: str, state: str) -> Grants:
        states = {**self.states, job: state}
        newest = list(states.items())[-STATES_KEPT:]
        return Grants(ledgers=self.ledgers, states=dict(newest))


def ledger_name(dataset: str, budget: DatasetBudget) -> str:
    return f"{dataset}/{budget.unit}"


def rounded_up(epsilon: float) -> str:
    """Returns an ε with four significant digits. What is shown as spent is never less than what is spent."""
    if epsilon <= 0:
        return "0"
    step = 10 ** (math.floor(math.log10(epsilon)) - 3)
    return f"{math.ceil(epsilon * (1 - ROUNDING) / step) * step:.4g}"
