"""``umbel agent prune``: frees the disk space that deleted jobs use in the silo."""

import os
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from umbel.errors import CliError
from umbel.report.units import in_bytes
from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.backends.container.engine import EngineError
from umbel_operator.agent.join.hub_access import noted_hub_file
from umbel_operator.agent.maintenance.check import CheckedAgent
from umbel_operator.agent.pruning.hub_usage import ask_hub
from umbel_operator.agent.pruning.in_cluster import find_volumes
from umbel_operator.agent.pruning.leftovers import Leftover
from umbel_operator.agent.pruning.newest_models import KEEP_NEWEST
from umbel_operator.agent.pruning.on_machine import find_folders, find_image_files, find_images
from umbel_operator.agent.settings.engines import kind_of
from umbel_operator.agent.storage.audit_record import AuditRecord, require_intact
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.storage.silo_storage import SiloStorage
from umbel_operator.agent.values.printable import printable
from umbel_operator.api.conditions import timestamp
from umbel_operator.cli.agent.agent_audit import user_name
from umbel_operator.cli.agent.agent_check import find_installed_agents
from umbel_operator.cli.agent.agent_state import AgentState, silo_options
from umbel_operator.cli.prune_options import DRY_RUN, OLDER_THAN, YES, confirm_removal, describe_action
from umbel_operator.cli.table import show

WHAT_IS_LOST = """\
A job's state has this silo's copy of the model, its private parameters, its log and its saved files.
A job from which the hub has removed this silo counts as deleted, although it may still run. If the silo is added again,
it starts with new private parameters, or refuses the job if that has privacy terms."""


@click.command("prune")
@click.option("--include-newest", is_flag=True, help="Also remove the newest final model of each job name.")
@OLDER_THAN
@DRY_RUN
@YES
@click.option(
    "--hub",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="The silo's kubeconfig for the hub. Default: the agent's own credentials.",
)
@silo_options
def prune_command(
    include_newest: bool, older_than: int, dry_run: bool, yes: bool, hub: Path | None, **where: Any
) -> None:
    """Remove the state of deleted jobs and unused images.

    Asks the hub which jobs still use this silo, lists what it would remove, and prompts for confirmation. It removes
    only images that the agent pulled. The audit record, the privacy ledger, approvals and trials are kept. A pruned job
    with privacy terms cannot run in this silo again.
    """
    state = AgentState.of(**where)

    async def plan(storage: SiloStorage) -> list[Leftover]:
        found = sorted(await _find_leftovers(storage, state, hub), key=lambda item: item.since)
        return [_apply_options(item, older_than, include_newest=include_newest) for item in found]

    listed = state.run(plan)
    _show(listed, state)
    chosen = [item for item in listed if not item.keep_reason]
    if not confirm_removal(len(chosen), in_bytes(sum(item.size for item in chosen)), dry_run=dry_run, yes=yes):
        return

    async def remove(storage: SiloStorage) -> None:
        # The answer may have taken long, so each item has to qualify again.
        confirmed = [item.entry for item in chosen]
        current = [item for item in await plan(storage) if item.entry in confirmed and not item.keep_reason]
        await _remove(current, AuditRecord(storage.record))
        if len(current) < len(chosen):
            click.echo(f"skipped {len(chosen) - len(current)} that changed after the list was shown")

    state.run(remove)


async def _find_leftovers(storage: SiloStorage, state: AgentState, hub: Path | None) -> list[Leftover]:
    record = chain.read(await storage.record.parts())
    require_intact(record, storage.record)
    directory = StateDirectory(state.folder)
    if isinstance(storage, NamespaceStorage):
        agent = CheckedAgent(state.site, directory.path, hub, cluster=storage.api, namespace=storage.namespace)
        agents = [agent] if hub else await find_installed_agents(storage.api, agent)
        return await find_volumes(storage, [await ask_hub(agent) for agent in agents], record.entries)
    _require_own_directory(directory.path)
    hubs = [await ask_hub(CheckedAgent(state.site, directory.path, hub or noted_hub_file(directory.path)))]
    try:
        images = [*find_images(directory, state.site, hubs), *find_image_files(directory, state.site, hubs)]
        return [*find_folders(directory, hubs, record.entries), *images]
    except EngineError as error:
        raise CliError(f"nothing was removed: {error}") from None


def _require_own_directory(path: Path) -> None:
    """Rejects any user but the agent's, because each user has their own image store."""
    if not path.is_dir():
        raise CliError(f"--state-dir {path}: no agent has run there; specify the agent's state directory")
    owner = path.stat().st_uid
    if owner != os.geteuid():
        raise CliError(f"{path}: belongs to another user; run this command as that user, after `sudo -iu '#{owner}'`")


def _apply_options(item: Leftover, older_than: int, *, include_newest: bool) -> Leftover:
    if item.keep_reason:
        return item
    if older_than and time.time() - item.since < older_than:
        return replace(item, keep_reason="newer than --older-than")
    if item.has_newest_model and not include_newest:
        return replace(item, keep_reason=KEEP_NEWEST)
    return item


def _show(listed: Sequence[Leftover], state: AgentState) -> None:
    rows = [
        [item.name, timestamp(item.since), in_bytes(item.size), describe_action(item.keep_reason)] for item in listed
    ]
    if rows:
        show([["ITEM", "SINCE", "SIZE", "ACTION"], *([printable(cell) for cell in row] for row in rows)])
        click.echo(WHAT_IS_LOST)
    site = state.site
    if (site.slurm and site.slurm.container) or (site.container and kind_of(site.container.program) == "apptainer"):
        click.echo("Apptainer cannot remove single images from its own cache; `apptainer cache clean` empties it.")


async def _remove(items: Sequence[Leftover], record: AuditRecord) -> None:
    """Records each removal before it happens, because the entry is what bars a pruned job with terms."""
    failures = []
    for item in items:
        record.note({**item.entry, "by": user_name()})
        await record.save()
        try:
            await item.remove()
        except (OSError, EngineError) as error:
            failures.append(f"failed to remove {item.name} ({error})")
            record.note({**item.entry, "audit": entries.PRUNE_FAILED, "by": user_name()})
            await record.save()
        else:
            click.echo(printable(f"{item.name}: removed"))
    if failures:
        raise CliError(printable(f"{'; '.join(failures)}; fix the cause, and run this command again"))
