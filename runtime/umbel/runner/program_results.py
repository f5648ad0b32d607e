"""The result of a program in a run's directory, its report, and the cause of its failure."""

import html
import json
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

from umbel.common import files
from umbel.core.questions.answering import QUESTION_FAILED
from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.manifest.fields.app import STOCK_APP
from umbel.report.silos import silos_section
from umbel.report.style import STYLE
from umbel.runner import datasets, final_rows
from umbel.runner.directory import RunDirectory
from umbel.sdk.questions import Refusal
from umbel.status.decoder import without_silos

SHOWN_LINES = 40


def is_analysis(job: FederatedJob) -> bool:
    return job.spec.app.program == STOCK_APP["program"]


def read(run: RunDirectory) -> dict[str, Any]:
    """Returns {} if the run has no result."""
    return dict(json.loads(run.result.read_text("utf-8"))) if run.result.exists() else {}


def copy_from_server(run: RunDirectory) -> None:
    for path in run.result_files():
        files.replace(run.path / path.name, path.read_bytes())


def explain_failure(cause: BaseException | None, note: Callable[[str], None]) -> None:
    """Shows what a real job has in the log of its server or of a silo."""
    if isinstance(cause, Refusal):
        if cause.text:
            note(cause.text)
        cause = cause.__cause__ if cause.reason == QUESTION_FAILED else None
    if cause is not None:
        note("".join(traceback.format_exception(cause)).rstrip())


def as_text(job: FederatedJob, result: dict[str, Any]) -> str:
    """Returns the tables of an analysis, or the beginning of another result."""
    if is_analysis(job):
        from umbel.analytics.report import text  # other runs do not need it

        return text(result)
    lines = [f"{name}: {json.dumps(value, ensure_ascii=False)}" for name, value in result.items()]
    return "\n".join(line if len(line) <= 120 else f"{line[:119]}…" for line in lines[:SHOWN_LINES])


def write_page(run: RunDirectory, job: FederatedJob, target: Path) -> Path:
    """Returns the path of the report. Raises CliError if it cannot be written."""
    content = render(run, job)
    try:
        target.write_text(content, "utf-8")
    except OSError as error:
        raise CliError(f"{target} cannot be written: {error.strerror}; choose another path with --out") from error
    return target


def render(run: RunDirectory, job: FederatedJob) -> str:
    if is_analysis(job) and run.result.exists():
        from umbel.analytics.report import page

        content = page(job.metadata.name, read(run), final_rows.read(run))
    else:
        content = _plain_page(run, html.escape(job.metadata.name))
    read_files = datasets.by_silo(job, run.facts.data, run.facts.remote)
    if not read_files:
        return content
    listed = "; ".join(f"{silo}: {file}" for silo, file in read_files.items())
    return content.replace("</main>", f'<p class="note">Data of {html.escape(listed)}</p></main>')


def _plain_page(run: RunDirectory, name: str) -> str:
    outcome = ": ".join(filter(None, (run.facts.outcome or "Not ended", without_silos(run.facts.reason))))
    result = run.result.read_text("utf-8") if run.result.exists() else ""
    return (
        f'<!doctype html>\n<html lang="en"><head><meta charset="utf-8"><title>{name}</title><style>{STYLE}</style>'
        f"</head><body><main><h1>{name}</h1><p>{html.escape(outcome)}</p><pre>{html.escape(result)}</pre>"
        f"{''.join(silos_section(final_rows.read(run)))}</main></body></html>\n"
    )
