"""``umbel agent audit``: lists, checks and exports the silo's audit record."""

import getpass
import os
from collections.abc import Mapping
from typing import Any

import click

from umbel.errors import CliError
from umbel.manifest.fields.app import STOCK_APP
from umbel_operator.agent.approvals.recording import find_unrecorded
from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.audit.chain import Chain, Entry
from umbel_operator.agent.decisions import terms as job_terms
from umbel_operator.agent.decisions.ledger import ledger_name, rounded_up
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.storage import audit_record
from umbel_operator.agent.storage.audit_parts import RecordStore, read_if_allowed
from umbel_operator.agent.storage.privacy import DamagedRecord
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.agent.values.answers import describe_author
from umbel_operator.cli.agent.agent_state import AgentState, silo_options
from umbel_operator.cli.table import show


@click.command("audit")
@click.option("--job", default="", metavar="NAME", help="List only the entries about jobs of this name.")
@click.option("--export", is_flag=True, help="Print the whole record as it is stored, as JSON lines.")
@click.option(
    "--expect", default="", metavar="HASH", help="Fail unless the record contains this hash, which you noted earlier."
)
@click.option("--resume", is_flag=True, help="Continue a corrupt record. The corrupt parts are kept as they are.")
@silo_options
def audit_command(job: str, export: bool, expect: str, resume: bool, **where: Any) -> None:
    """Show and verify the audit record.

    The record lists each request, who made it, who approved it, and the privacy budget that it spent.

    The command fails if an entry was modified or is missing. The last line contains a hash of the whole record. Store
    the hash elsewhere, and pass it to --expect later to detect a truncated or rewritten record.
    """
    if job and export:
        raise CliError("--job cannot be combined with --export: only the whole record can be verified")
    state = AgentState.of(**where)

    async def work(storage: SiloStorage) -> tuple[RecordStore, dict[int, str]]:
        store = storage.record
        if resume:
            await audit_record.resume(store, user_name())
        return store, await store.parts()

    store, parts = state.run(work)
    audit_chain = chain.read(parts)
    if export:
        click.echo("".join(parts[number] for number in sorted(parts)), nl=False)
    else:
        _list(audit_chain, job, state.site)
    if waiting := _count_unrecorded(state, audit_chain):
        click.echo(
            f"umbel: the record is missing {waiting} of the silo's decisions, which the agent has not written yet",
            err=True,
        )
    _check(audit_chain, store, expect)
    intact = "intact since it was resumed" if audit_chain.earlier_faults else "intact"
    summary = f"{len(audit_chain.entries)} entries, {intact}; the last hash is {audit_chain.head}"
    click.echo(summary if audit_chain.entries else f"there is no entry in {store.where}", err=export)


async def refuse_if_damaged(storage: SiloStorage) -> None:
    """Checks that the audit record is intact, if this user may read it.

    A user who approves jobs may lack permission to read the record. The agent checks the record too.

    Raises:
        DamagedRecord: If the record is damaged.
    """
    audit_chain = await read_if_allowed(storage.record)
    if audit_chain is not None:
        audit_record.require_intact(audit_chain, storage.record)


def user_name() -> str:
    """Returns who runs this command, also under sudo."""
    try:
        user = getpass.getuser()
    except KeyError, OSError:  # a pod's user has no name
        user = str(os.getuid())
    person = os.environ.get("SUDO_USER", user)
    return user if person == user else f"{person} as {user}"


def _count_unrecorded(state: AgentState, found: Chain) -> int:
    async def count(storage: SiloStorage) -> int:
        stores = await storage.find_all_approvals()
        return sum([len(find_unrecorded(await store.read(), found.entries)) for store in stores])

    try:
        return state.run(count)
    except CliError:  # no agent has run, or a role allows the record alone
        return 0


def _check(found: Chain, store: RecordStore, expect: str) -> None:
    try:
        audit_record.require_intact(found, store)
    except DamagedRecord as error:
        raise CliError(str(error)) from None
    if expect and all(entry["hash"] != expect for entry in found.entries):
        raise CliError(f"--expect {expect}: no entry has this hash, so the record has been truncated or rewritten")


def _list(found: Chain, job: str, site: SiteFile) -> None:
    spent = _spent_after(found, site)
    jobs = {}
    rows = []
    for entry in found.entries:
        if "job" in entry:
            jobs[entry["name"]] = f"{entry['namespace']}/{entry['job']}"
        name = entry.get("name", "-")
        about = str(entry["debit"]["job"] if "debit" in entry else jobs.get(name, name))
        if not job or job in (about, about.rpartition("/")[2]):
            rows.append([entry["number"], entry["time"], entry["audit"], about, _words(entry, spent)])
    if rows:
        show([["ENTRY", "TIME", "EVENT", "JOB", "DETAILS"], *([printable(cell) for cell in row] for row in rows)])


def _spent_after(found: Chain, site: SiteFile) -> dict[tuple[str, str], str]:
    """Returns the ε after each debit, by its ledger and key, for the datasets that have a budget now."""
    ledgers = entries.recorded_ledgers(found.entries)
    spent = {}
    for dataset, settings in site.datasets.items():
        budget = settings.budget
        if budget:
            name = ledger_name(dataset, budget)
            ledger = ledgers.get(name)
            if ledger:
                for key, (_, epsilon) in zip(ledger.debits, ledger.history(budget.delta), strict=True):
                    spent[name, key] = f"epsilon {rounded_up(epsilon)} of {budget.epsilon:g}"
    return spent


def _words(entry: Entry, spent: Mapping[tuple[str, str], str]) -> str:
    match entry["audit"]:
        case entries.ALLOWED | entries.REFUSED:
            return "; ".join(_decision(entry))
        case entries.COUNTED:
            return f"in {entry['series']}: {entry['limits']}"
        case entries.ANSWERED:
            answer = entry["answer"]
            series = f"; as {entry['series']}: {entry.get('limits')}" if "series" in entry else ""
            scope = " until changed" if entry.get("until_changed") else ""
            return f"{answer['verdict'].lower()}{scope} by {answer['by']} at {answer['at']}{series}"
        case entries.REVOKED:
            return f"{entry['series']} by {entry['by']}" + (f" at {entry['at']}" if "at" in entry else "")
        case entries.TRIED:
            code = f"the code in {', '.join(entry['local_code'])}" if "local_code" in entry else entry["image"]
            extent = "the whole training" if entry["whole"] else "a few steps"
            extent = "an analysis" if entry["client"] == STOCK_APP["client"] else extent
            extent += ", to be shared" if entry.get("shared") else ""
            return f"started {extent}, alone, by {entry['by']}; dataset {entry['dataset']}; {code}"
        case entries.SNAPSHOT:
            return f"{entry['rows']:,} rows of {entry['dataset']}, taken at {entry['taken_at']}; {entry['digest']}"
        case entries.PRUNED | entries.PRUNE_FAILED:
            what = f"image {entry['image']}" if "image" in entry else f"state of job {entry['uid'][:8]}"
            return f"{what}, by {entry['by']}"
        case entries.GONE:
            return str(entry.get("detail", ""))
        case entries.ENDED if entry["rounds_sent"] != entries.UNKNOWN:
            return f"updates sent in rounds: {entry['rounds_sent']}"
        case entries.STOPPED:
            return f"updates sent so far in rounds: {entry['rounds_sent']}"
        case "suspension":
            return "begins" if entry["suspended"] else "ends"
        case entries.OPENED:
            return f"ledger {entry['ledger']}"
        case entries.DEBITED:
            cost = f"a cost of {entry['debit']['cost']:.4g}"
            return f"ledger {entry['ledger']}: {spent.get((entry['ledger'], entry['key']), cost)}"
        case chain.RESUMED:
            return f"by {entry['by']}, after: {'; '.join(entry['faults'])}"
    return ""


def _decision(entry: Entry) -> list[str]:
    why = entry.get("detail") if entry["audit"] == entries.REFUSED else ""
    words = [f"{entry['reason']} ({why})" if why else entry["reason"]]
    answer = entry.get("answer")
    if answer and answer["fingerprint"] == entry["fingerprint"]:
        words.append(f"{answer['verdict'].lower()} {describe_author(answer['by'], answer['at'])}")
        if "series" in answer:
            words.append(f"in {answer.get('series')}")
    if "job" not in entry:
        return words
    submitter = entry["submitter_claimed_by_hub"]
    words.append(f"submitter {submitter}" + (" (the hub's claim)" if submitter != entries.UNKNOWN else ""))
    words.append(f"dataset {entry['dataset']}")
    if entry["audit"] == entries.ALLOWED:
        noise = job_terms.noise_in(entry.get("terms", ""))
        if noise is not None:
            words.append(f"epsilon {noise.epsilon:g} at delta {noise.delta:g}")
            if entry.get("declared_loss"):
                words.append("declared loss demanded")
        if entry.get("allow_old_encoding"):
            words.append("old mask encoding allowed")
        words.append(f"the code in {', '.join(entry['local_code'])}" if "local_code" in entry else entry["image"])
    return words


def printable(value: object) -> str:
    """Names come from the hub, and must not control the terminal."""
    return "".join(character if character.isprintable() else "?" for character in str(value))
