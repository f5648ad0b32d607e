"""``umbel agent``: the commands that a silo uses to take part in the jobs of a hub."""

import asyncio
from pathlib import Path

import click

from umbel.cli.addresses import host_and_port
from umbel.cli.help_sections import write_sections
from umbel.cli.options import LOG_LEVEL
from umbel.errors import CliError
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.backends import selection
from umbel_operator.agent.join.hub_access import HubOptions
from umbel_operator.agent.main import serve
from umbel_operator.agent.settings import site
from umbel_operator.cli.agent import (
    agent_approvals,
    agent_audit,
    agent_check,
    agent_diff,
    agent_files,
    agent_join,
    agent_outlet,
    agent_privacy,
    agent_prune,
    agent_results,
    agent_series,
    agent_service,
    agent_show,
    agent_try,
    agent_uninstall,
)
from umbel_operator.cli.agent.agent_state import BACKEND, STATE_DIR, backend_of, site_to_run
from umbel_operator.cli.chart_version import CHART_VERSION
from umbel_operator.cli.options import CONTEXT
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

TASKS = {
    "Set up and run the agent": ("join", "check", "run", "service", "outlet"),
    "Review and approve jobs": ("pending", "show", "diff", "try", "approve", "deny", "series"),
    "Get a job's results": ("logs", "metrics", "model", "files"),
    "Privacy and auditing": ("audit", "ledger", "fingerprint"),
    "Clean up": ("prune", "uninstall"),
}


class AgentCommands(click.Group):
    """A group whose help lists the commands by task."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        summaries = {name: command.get_short_help_str(limit=80) for name, command in self.commands.items()}
        write_sections(formatter, TASKS, summaries)


@click.group("agent", cls=AgentCommands)
def agent() -> None:
    """Manage this silo's agent, approvals and results.

    The agent runs the clients of the hub's jobs in this silo.
    """


for command in (
    *(agent_approvals.pending, agent_approvals.approve, agent_approvals.deny, agent_series.series_command),
    *(agent_join.join_command, agent_check.check_command, agent_uninstall.uninstall_command),
    *(agent_results.logs, agent_results.model, agent_privacy.fingerprint_command, agent_privacy.ledger_command),
    *(agent_audit.audit_command, agent_show.show_command, agent_results.metrics, agent_outlet.outlet_command),
    agent_try.try_command,
    agent_files.files,
    agent_diff.diff_command,
    agent_prune.prune_command,
):
    agent.add_command(command)


@agent.command("run")
@click.option(
    "--site",
    "site_file",
    type=click.Path(path_type=Path),
    envvar="UMBEL_SITE",
    help="The silo's site file. Default: $UMBEL_SITE, or the site file of the agent that last ran on this machine.",
)
@click.option(
    "--hub", type=click.Path(path_type=Path), help="Kubeconfig for the hub, from `umbel silo add`. Or use --join."
)
@click.option(
    "--join",
    type=click.Path(path_type=Path),
    help="Invitation bundle from `umbel silo invite`. Used if the agent has not joined yet.",
)
@BACKEND
@STATE_DIR
@click.option(
    "--hub-secret",
    default="",
    metavar="NAME",
    help="Secret in which the agent stores its credentials for the hub, if it cannot write a file.",
)
@click.option(
    "--kubeconfig",
    type=click.Path(path_type=Path),
    help="Kubeconfig for the silo's own cluster. Default: the pod's service account.",
)
@CONTEXT
@click.option(
    "--namespace",
    default="",
    metavar="NAME",
    help="Namespace where the clients run. Default: the kubeconfig's namespace, or the pod's.",
)
@click.option(
    "--audit-log",
    type=click.Path(path_type=Path),
    help="File for the log of decisions and their reasons, as JSON lines. Default: standard error.",
)
@click.option(
    "--http", default="", metavar="HOST:PORT", help="Address at which to serve /healthz, /readyz and /metrics."
)
@LOG_LEVEL
@CHART_VERSION
def run(
    site_file: Path | None,
    hub: Path | None,
    join: Path | None,
    backend: site.BackendName | None,
    state_dir: Path | None,
    hub_secret: str,
    kubeconfig: Path | None,
    context: str | None,
    namespace: str,
    audit_log: Path | None,
    http: str,
    log_level: str | None,
) -> None:
    """Run the agent in the foreground.

    The agent watches the hub for this silo's jobs and runs their clients here. The clients keep running when the agent
    stops, and the next agent adopts them.
    """
    site_file, state_dir = site_to_run(site_file, state_dir)
    found = site.load(site_file)
    backend = backend_of(found, backend)
    given = {"--hub-secret": hub_secret, "--kubeconfig": kubeconfig, "--context": context, "--namespace": namespace}
    selection.check_options(backend, given)
    if hub is not None and join is not None:
        raise CliError("--hub cannot be combined with --join: a silo is either added or invited")
    address = _address(http)
    logs.set_up(log_level)
    audit = _audit(audit_log)
    opening = selection.open_backend(
        backend,
        found,
        kubeconfig=kubeconfig,
        context=context,
        namespace=namespace,
        hub_secret=hub_secret,
        state_dir=state_dir,
        site_file=site_file.absolute(),
    )
    try:
        asyncio.run(serve(found, HubOptions(hub, join, hub_secret), opening, audit, address))
    except AccessError as error:
        raise CliError(str(error)) from error


agent.add_command(agent_service.command(run))


def _audit(path: Path | None) -> Audit:
    try:
        return Audit.to(path)
    except OSError as error:
        raise CliError(f"--audit-log {path}: cannot be written ({error.strerror}); specify a writable file") from error


def _address(text: str) -> tuple[str, int] | None:
    if not text:
        return None
    host, port = host_and_port("--http", text)
    if port == 0:
        raise CliError(f"--http {text}: missing port; use a value like 0.0.0.0:9090")
    return host or "0.0.0.0", port
