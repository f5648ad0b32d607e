"""What the probe has found, for ``umbel agent check`` and ``umbel agent show``."""

import os
from pathlib import Path

import click

from umbel.errors import CliError
from umbel_operator.agent.backends.container import engine
from umbel_operator.agent.confinement.findings import Finding
from umbel_operator.agent.maintenance.confinement import (
    NO_DATASET,
    find_allowed_image,
    gpus_to_try,
    latest_result,
    probe_container,
)
from umbel_operator.agent.maintenance.containers import count_unreachable_entries
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.cli.agent.agent_state import AgentState

FAILURES = (engine.EngineError, CliError, OSError)


def show_confinement(site: SiteFile, state_dir: Path, image: str | None) -> int:
    """Prints a table for each dataset of a silo with containers outside a cluster. Returns the exit code."""
    if site.slurm is not None and site.slurm.container is not None:
        for result in filter(None, (latest_result(site, state_dir, dataset) for dataset in site.datasets)):
            click.echo(f"\n{result.table()}\n")
        click.echo("confinement was not tested now: each batch job does that, also that of `umbel agent try`")
    if site.container is None:
        return 0
    try:
        engine.ask_abilities(site.container.program)
        if state_dir.exists() and state_dir.stat().st_uid != os.geteuid():
            _show_outward_links(site)
            code, verdict = (
                int(bool(image)),
                f"confinement was not tested; run this command as the owner of {state_dir}",
            )
        elif image := image or find_allowed_image(site):
            code, verdict = _probe_all(site, state_dir, image)
        else:
            _show_outward_links(site)
            code, verdict = 0, "confinement was not tested, since no allowed image is on this machine; specify --image"
    except FAILURES as error:
        code, verdict = 1, error.fault if isinstance(error, engine.UnusableEngine) else str(error)
        if image and image not in verdict:
            verdict += f". The image was {image}; use --image to choose another"
    click.echo(f"{engine.FIELD}: {verdict}")
    return code


def _show_outward_links(site: SiteFile) -> None:
    """Counts on the machine what the probe would count in a container."""
    for name, dataset in site.datasets.items():
        count = count_unreachable_entries(dataset)
        if count.unreadable:
            click.echo(f"warning about dataset {name}: {count.describe()}")


def _probe_all(site: SiteFile, state_dir: Path, image: str) -> tuple[int, str]:
    """Returns the exit code and the verdict. The first container that does not start ends the check."""
    findings: list[Finding] = []
    for dataset in site.datasets or [NO_DATASET]:
        result = probe_container(site, state_dir, image, dataset)
        click.echo(f"\n{result.table()}")
        findings += result.findings
    for gpu, is_offered in gpus_to_try(site).items():
        click.echo(f"\nWith one {gpu}:")
        try:
            result = probe_container(site, state_dir, image, NO_DATASET, gpu)
        except FAILURES as error:
            click.echo(f"  {error}")
            findings.append(Finding("GPUs", "FAULT" if is_offered else "warning", str(error)))
        else:
            click.echo(result.table())
            findings += result.findings
    faults = [topic for topic, verdict, _ in findings if verdict in ("REFUSED", "FAULT")]
    warnings = [topic for topic, verdict, _ in findings if verdict == "warning"]
    click.echo()
    if faults:
        return 1, f"jobs would be refused or fail; see above for: {', '.join(dict.fromkeys(faults))}"
    return 0, f"jobs can run, with warnings about: {', '.join(dict.fromkeys(warnings))}" if warnings else "good"


def latest_confinement(state: AgentState, request: ApprovalRequest, *, exists: bool) -> str:
    """Returns `Workloads.latest_confinement`, or "" if this user may not look."""
    try:
        return state.act(lambda workloads: workloads.latest_confinement(request, exists=exists))
    except CliError:  # whoever only approves jobs may not list pods
        return ""
