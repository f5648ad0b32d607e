"""``umbel agent fingerprint`` and ``ledger``: the agent's key, and what jobs have spent of the data sets' budgets."""

from __future__ import annotations

import datetime
import math
import time
from pathlib import Path
from typing import Any

import click

from umbel.errors import CliError
from umbel.privacy.endorsement import fingerprint
from umbel_operator.agent.privacy import store
from umbel_operator.agent.privacy.ledger import Grants, Ledger, ledger_name, rounded_up
from umbel_operator.agent.privacy.settings import Budget
from umbel_operator.cli.at_silo.agent_state import AgentState, SiloNamespace, silo_options
from umbel_operator.cli.table import show


@click.command("fingerprint")
@silo_options
def fingerprint_command(**where: Any) -> None:
    """Print the fingerprint of this silo's agent, for policy.privacy.peers of the other silos.

    Give it to their administrators by a way that does not pass the hub.
    """
    key = AgentState.of(**where).run(lambda *place: store.signing_key(_store(*place)))
    click.echo(fingerprint(key.public_key()))


@click.command("ledger")
@click.option("--open", "opened", metavar="DATASET", help="Open the ledger of a data set that has none.")
@click.option("--spent", type=click.FloatRange(0, 1000), metavar="ε", help="With --open: what earlier jobs have spent.")
@silo_options
def ledger_command(opened: str | None, spent: float | None, **where: Any) -> None:
    """Show what jobs have spent of each data set's privacy budget.

    A data set with a budget and without a ledger runs no job, because its ledger may have been lost. Open a new one
    with --open DATASET --spent 0.
    """
    if (opened is None) != (spent is None):
        raise CliError("--open and --spent go together; write --spent 0 for a data set that no job has used")
    if spent is not None and math.isnan(spent):
        raise CliError("--spent nan: is not a number; write the ε that earlier jobs have spent, from 0 to 1000")
    state = AgentState.of(**where)
    budgets = {name: it.budget for name, it in state.site.datasets.items() if it.budget is not None}
    if not budgets or (opened is not None and opened not in budgets):
        raise CliError(f"{where['site_file']}: has no datasets.{opened or 'NAME'}.budget; add one")

    def change(grants: Grants) -> Grants:
        if opened is None:
            return grants
        name = ledger_name(opened, budgets[opened])
        if name in grants.ledgers:
            raise CliError(f"--open {opened}: it has a ledger already; to allow more, raise the budget's epsilon")
        return grants.with_ledger(name, Ledger.opened(budgets[opened], spent or 0.0, time.time()))

    ledgers = state.run(lambda *place: store.update_grants(_store(*place), change)).ledgers
    found = [(name, budget, ledgers.get(ledger_name(name, budget))) for name, budget in budgets.items()]
    show([["DATASET", "UNIT", "DELTA", "BUDGET", "SPENT"], *(_total(*each) for each in found)])
    if debits := [row for name, budget, ledger in found if ledger for row in _debits(name, budget, ledger)]:
        click.echo()
        show([["DATASET", "JOB", "TIME", "SPENT AFTER IT"], *debits])


def _total(name: str, budget: Budget, ledger: Ledger | None) -> list[str]:
    spent = "all: no ledger is open" if ledger is None else rounded_up(ledger.epsilon(budget.delta))
    return [name, budget.unit, f"{budget.delta:g}", f"{budget.epsilon:g}", spent]


def _debits(name: str, budget: Budget, ledger: Ledger) -> list[list[str]]:
    rows = []
    for debit, spent in ledger.history(budget.delta):
        moment = datetime.datetime.fromtimestamp(debit.time, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        rows.append([name, debit.job, moment, rounded_up(spent)])
    return rows


def read_grants(state: AgentState) -> Grants:
    """Raises CliError."""
    return state.run(lambda *place: store.update_grants(_store(*place), lambda unchanged: unchanged))


def _store(silo: str, place: Path | SiloNamespace) -> store.PrivacyStore:
    return store.PrivacyFolder(place) if isinstance(place, Path) else store.PrivacySecret(*place, silo)
