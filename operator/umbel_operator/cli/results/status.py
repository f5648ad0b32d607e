"""``umbel status``: one job on one screen, for its author."""

from __future__ import annotations

import math
import time
from functools import partial
from pathlib import Path

import click

from umbel.common.contracts import exit_codes
from umbel.errors import CliError
from umbel_operator.cli.following import follow_job
from umbel_operator.cli.options import CONTEXT, KUBECONFIG, with_hub
from umbel_operator.cli.outage_retrier import RECOVERY_SECONDS, OutageRetrier
from umbel_operator.cli.overview import job_state
from umbel_operator.cli.results import job_screen, lost_volume
from umbel_operator.cli.results.model import JOB, NAMESPACE
from umbel_operator.cli.status_age import describe_status_age
from umbel_operator.hub import reasons
from umbel_operator.hub.planning.deleted_job import find_output_error
from umbel_operator.kube import FEDERATED_JOB, Kube, Object


@click.command("status")
@JOB
@click.option("--wait", is_flag=True, help="Follow the job to its end. Exit with 1 if it or its upload has failed.")
@click.option("--all", "all_silos", is_flag=True, help=f"List all silos, not only {job_screen.SILOS_SHOWN}.")
@NAMESPACE
@KUBECONFIG
@CONTEXT
def status(
    job: str, wait: bool, all_silos: bool, namespace: str | None, kubeconfig: Path | None, context: str | None
) -> int:
    """Show a job's progress, metrics and problems.

    Also shows what JOB is waiting for, and how to fix each problem.
    """

    async def read_job(kube: Kube) -> tuple[Object, str, str]:
        place = namespace or kube.access.namespace
        request = partial(kube.get, FEDERATED_JOB, job, place)
        # A hub that has never answered may be a wrong address, so the first request is not repeated for long.
        retrier = OutageRetrier(kube, partial(click.echo, err=True), time.monotonic() + RECOVERY_SECONDS)
        latest = await (retrier.call(request) if wait else request())
        if latest is None:
            raise CliError(f"job {job} not found in namespace {place}; `kubectl get fj` lists the jobs")
        if wait:
            retrier.deadline = math.inf
            latest = await _follow(retrier, latest)
        advice = lost_volume.ADVICE if await lost_volume.has_lost_volume(kube, latest) else ""
        return latest, await describe_status_age(kube, latest), advice

    latest, age, advice = with_hub(kubeconfig, context, read_job)
    click.echo("\n".join(job_screen.lines(latest, all_silos=all_silos, age=age, next_step=advice)))
    has_failed = job_state(latest) == reasons.FAILED or find_output_error(latest)
    return exit_codes.FAILED if wait and has_failed else exit_codes.DONE


async def _follow(retrier: OutageRetrier, job: Object) -> Object:
    """Prints each change, and returns the job once it has ended. Raises CliError if it is deleted before that."""
    shown: list[str] = []

    def show_changes(job: Object) -> None:
        headline = job_screen.headline(job)
        current = [headline, *(f"warning: {warning}" for warning in job_screen.warnings(job))]
        for line in current:
            if line not in shown:
                times = job_screen.times_left(job, time.time()) if line == headline else ""
                click.echo(f"{line} ({times})" if times else line, err=True)
        shown[:] = current

    return await follow_job(retrier, job, show_changes)
