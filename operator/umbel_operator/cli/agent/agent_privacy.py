"""``umbel agent fingerprint`` and ``ledger``: the agent's key, and what jobs have spent of the datasets' budgets."""

import datetime
import math
import time
from collections.abc import Mapping
from typing import Any

import click

from umbel.errors import CliError
from umbel.privacy.endorsement import fingerprint
from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.decisions.ledger import Grants, Ledger, ledger_name, rounded_up
from umbel_operator.agent.settings.privacy import DatasetBudget
from umbel_operator.agent.storage import audit_record
from umbel_operator.agent.storage import privacy as store
from umbel_operator.agent.storage.audit_parts import read_if_allowed
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.cli.agent.agent_state import AgentState, silo_options
from umbel_operator.cli.table import show


@click.command("fingerprint")
@silo_options
def fingerprint_command(**where: Any) -> None:
    """Print the agent's key fingerprint.

    Other silos list the fingerprint in policy.privacy.peers. Send it to their administrators over a channel that does
    not involve the hub.
    """
    key = AgentState.of(**where).run(lambda storage: store.signing_key(storage.privacy))
    click.echo(fingerprint(key.public_key()))


@click.command("ledger")
@click.option("--open", "opened", metavar="DATASET", help="Create the ledger of a dataset that has none.")
@click.option(
    "--spent", type=click.FloatRange(0, 1000), metavar="ε", help="With --open: the budget that earlier jobs have spent."
)
@click.option("--rebuild", is_flag=True, help="Rebuild lost ledgers from the audit record.")
@silo_options
def ledger_command(opened: str | None, spent: float | None, rebuild: bool, **where: Any) -> None:
    """Show the privacy budget spent on each dataset.

    No job runs on a dataset that has a budget but no ledger, because the ledger may have been lost. Create a new ledger
    with --open DATASET --spent 0, or recover a lost ledger with --rebuild.
    """
    if (opened is None) != (spent is None):
        raise CliError("--open and --spent must be used together; use --spent 0 for a dataset that no job has used")
    if rebuild and opened is not None:
        raise CliError("--open cannot be combined with --rebuild: a ledger is either new or lost")
    if spent is not None and math.isnan(spent):
        raise CliError("--spent nan: not a number; specify the ε that earlier jobs have spent, from 0 to 1000")
    state = AgentState.of(**where)
    budgets = {name: dataset.budget for name, dataset in state.site.datasets.items() if dataset.budget is not None}
    if not budgets or (opened is not None and opened not in budgets):
        raise CliError(f"{where['site_file'] or 'the site file'}: has no datasets.{opened or 'NAME'}.budget; add one")

    if opened is not None:
        _refuse_second_ledger(opened, budgets, state)
        state.run(lambda storage: _open(storage, opened, budgets[opened], spent or 0.0))
    elif rebuild:
        state.run(_rebuild)
    ledgers = read_grants(state).ledgers
    found = [(name, budget, ledgers.get(ledger_name(name, budget))) for name, budget in budgets.items()]
    show([["DATASET", "UNIT", "DELTA", "BUDGET", "SPENT"], *(_total(*each) for each in found)])
    debits = [row for name, budget, ledger in found if ledger for row in _debits(name, budget, ledger)]
    if debits:
        click.echo()
        show([["DATASET", "JOB", "TIME", "SPENT AFTER IT"], *debits])


def _refuse_second_ledger(opened: str, budgets: Mapping[str, DatasetBudget], state: AgentState) -> None:
    """With a ledger under each of two names, jobs could spend both budgets on the same rows."""
    datasets = state.site.datasets
    for name, budget in budgets.items():
        is_twin = name != opened and datasets[name].has_same_data(datasets[opened])
        if is_twin and ledger_name(name, budget) in read_grants(state).ledgers:
            fault = f"datasets.{name} has the same data and a ledger, and jobs could spend both budgets"
            raise CliError(f"--open {opened}: {fault}; remove datasets.{opened}, and let its jobs use {name}")


def _total(name: str, budget: DatasetBudget, ledger: Ledger | None) -> list[str]:
    spent = "all: no ledger is open" if ledger is None else rounded_up(ledger.epsilon(budget.delta))
    return [name, budget.unit, f"{budget.delta:g}", f"{budget.epsilon:g}", spent]


def _debits(name: str, budget: DatasetBudget, ledger: Ledger) -> list[list[str]]:
    rows = []
    for debit, spent in ledger.history(budget.delta):
        moment = datetime.datetime.fromtimestamp(debit.time, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        rows.append([name, debit.job, moment, rounded_up(spent)])
    return rows


def read_grants(state: AgentState) -> Grants:
    """Returns the ledgers, with the debits that only the audit record has. Raises CliError."""

    async def read(storage: SiloStorage) -> Grants:
        stored = await store.update_grants(storage.privacy, lambda unchanged: unchanged)
        found = await read_if_allowed(storage.record)  # a role may allow the ledgers' Secret alone
        return entries.completed(stored, found.entries) if found else stored

    return state.run(read)


async def _open(storage: SiloStorage, dataset: str, budget: DatasetBudget, spent: float) -> None:
    """Opens a ledger. It is refused if an intact audit record has debits for the dataset. If the record is damaged,
    ``spent`` is all that is known."""
    record = storage.record
    name = ledger_name(dataset, budget)
    found = chain.read(await record.parts())
    recorded = None if found.faults or found.earlier_faults else entries.recorded_ledgers(found.entries).get(name)

    def change(grants: Grants) -> Grants:
        if name in grants.ledgers:
            raise CliError(
                f"--open {dataset}: the dataset already has a ledger; to allow more, raise the budget's epsilon"
            )
        if recorded is not None and recorded.debits:
            before = rounded_up(recorded.epsilon(budget.delta))
            raise CliError(f"--open {dataset}: the audit record has its ledger, with ε {before} spent; use --rebuild")
        return grants.with_ledger(name, Ledger.opened(budget, spent, time.time()))

    grants = await store.update_grants(storage.privacy, change)
    if not found.faults:  # otherwise the agent records the ledger once the record is repaired
        await audit_record.append(record, entries.of_ledgers(grants))


async def _rebuild(storage: SiloStorage) -> None:
    record = storage.record
    found = chain.read(await record.parts())
    faults = found.faults + found.earlier_faults
    if faults:
        remedy = "restore it from a backup, or open the ledger with --open and the --spent that you know"
        raise CliError(f"--rebuild: the audit record may be missing debits, because {faults[0]}; {remedy}")
    recorded = entries.recorded_ledgers(found.entries)
    if not recorded:
        raise CliError(f"--rebuild: there is no ledger in the audit record in {record.where}; use --open and --spent")

    def change(grants: Grants) -> Grants:
        return entries.completed(Grants(ledgers=recorded | grants.ledgers, states=grants.states), found.entries)

    await store.update_grants(storage.privacy, change)
