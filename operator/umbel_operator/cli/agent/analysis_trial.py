"""What ``umbel agent try`` does only for an analysis: checks the options, shows the result, and writes the report."""

import os
from pathlib import Path
from typing import Any

import click

from umbel.common import files
from umbel.common.contracts import exit_codes
from umbel.common.contracts.analysis_trial_result import TriedAnalysis, list_table_warnings
from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.manifest.fields.app import STOCK_APP
from umbel.tables.settings import TableSettings

NO_IMAGE = "set --image to the hub's analysisImage, which its operator knows, and `umbel agent pending` shows"


def is_analysis(job: FederatedJob) -> bool:
    """Whether the job runs the steps of ``spec.analysis`` without code of its own."""
    app = job.spec.app
    return job.spec.analysis is not None and {"client": app.client, "program": app.program} == STOCK_APP


def with_image(job: FederatedJob, image: str | None) -> FederatedJob:
    """Returns the job with the image that a hub would add. Raises CliError."""
    if image is None:
        return job
    if not is_analysis(job) or job.spec.app.image:
        raise CliError("--image applies only to an analysis whose manifest specifies no image; remove the option")
    app = job.spec.app.model_copy(update={"image": image})
    return job.model_copy(update={"spec": job.spec.model_copy(update={"app": app})})


def table_settings(job: FederatedJob, table: TableSettings | None) -> dict[str, Any]:
    """Returns what the client of an analysis would get with its terms; nothing for another job."""
    return table.for_client(job.spec.analysis_json()) if table and is_analysis(job) else {}


def choose_report_path(job: FederatedJob, out: Path | None, *, train: bool) -> Path | None:
    """Returns None for a job that is no analysis. Raises CliError."""
    if not is_analysis(job):
        if out is not None:
            raise CliError("--out: only the trial of an analysis writes a report; remove the option")
        return None
    if train:
        raise CliError("--train: an analysis trains nothing, and its trial always runs all steps; remove the option")
    path = out or Path(f"{job.metadata.name}-alone.html")
    if not os.access(path.parent, os.W_OK | os.X_OK) or (path.exists() and not path.is_file()):
        raise CliError(f"{path}: the report cannot be written there; choose another file with --out")
    return path


def present_analysis(line: bytes, job: FederatedJob, dataset: str, path: Path) -> int:
    """Prints the faults, or prints the tables and writes the report. Returns the exit code. Raises CliError."""
    from umbel.analytics.report import alone, text  # other commands do not need it

    try:
        tried = TriedAnalysis.parse(line)
        if tried.faults:
            click.echo("\n".join(tried.faults), err=True)
            click.echo(f"failed: {dataset} does not match the analysis. These lines can contain your data", err=True)
            return exit_codes.FAILED
        is_masked = job.spec.privacy.secure_aggregation is not None
        page = alone.page_of_trial(f"{job.metadata.name} on {dataset} alone", tried, is_masked=is_masked)
        click.echo(f"\n{text(tried.result)}\n")
        for warning in list_table_warnings(tried.facts, dataset):
            click.echo(warning)
    except (ValueError, TypeError, LookupError, AttributeError, ArithmeticError, RecursionError) as error:
        raise CliError("the trial's result cannot be read; upgrade this agent to the release of the image") from error
    try:
        files.write_private(path, page.encode(errors="replace"))
    except OSError as error:
        raise CliError(f"{path}: cannot be written ({error.strerror}); choose another file with --out") from None
    click.echo(f"{path} has these results, and the kinds of sums that the job would send.\n{alone.PRIVATE}")
    lacking = ", ".join(map(str, tried.steps_without_result))
    if lacking:
        click.echo(alone.NO_RESULT)
    click.echo(
        f"passed: the analysis runs on {dataset}" + (f", without a result for step {lacking}" if lacking else "")
    )
    return exit_codes.DONE
