"""``umbel agent show``: describes a job for the data's owner, from its request or from a manifest."""

import datetime
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from umbel.errors import CliError
from umbel.job import load
from umbel.manifest.fields.job import DEFAULTS_RELEASE
from umbel.status import reasons
from umbel_operator.agent.approval_page.parts import JobSummary
from umbel_operator.agent.approval_page.sections import JobAtSilo, sections
from umbel_operator.agent.approvals.details import warnings
from umbel_operator.agent.audit import entries
from umbel_operator.agent.decisions import terms as job_terms
from umbel_operator.agent.decisions.policy import (
    TO_BE_ASKED,
    decide,
)
from umbel_operator.agent.decisions.site_approvals import format_entry, is_overridden
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.answers import Answers, SeriesAnswer, describe_author
from umbel_operator.agent.values.request import ApprovalRequest, client_of
from umbel_operator.cli.agent.agent_approvals import spending_lines
from umbel_operator.cli.agent.agent_state import AgentState, silo_options
from umbel_operator.cli.agent.confinement_tables import latest_confinement
from umbel_operator.cli.agent.earlier_images import review_lines
from umbel_operator.cli.agent.kept_trials import comparison_lines
from umbel_operator.cli.agent.known_job import KnownJob, find_job, last_decisions
from umbel_operator.cli.agent.manifest_request import allowing_any_image, as_if_selected, for_manifest, request_in
from umbel_operator.cli.agent.site_entries import site_entry_lines


@click.command("show")
@click.argument("job", required=False)
@click.option("--manifest", type=click.Path(path_type=Path), help="Describe a job that does not exist yet.")
@click.option("--html", is_flag=True, help="Print one self-contained web page.")
@silo_options
def show_command(job: str | None, manifest: Path | None, html: bool, **where: Any) -> None:
    """Show what a job reads and sends, and how it is protected.

    JOB is the NAME that `pending` shows, the job's name, or NAMESPACE/JOB. To create a page for the data's owner, run:
    umbel agent show JOB --html > job.html
    """
    if (job is None) == (manifest is None):
        raise CliError("specify either JOB or --manifest")
    state = AgentState.of(**where)
    review = ""
    can_list = False
    if manifest is not None:
        planned = as_if_selected(load(manifest), state.site)
        request = request_in(manifest, planned, state.site)
        status, refusal = _status(request, for_manifest(state.site, planned), None)
    else:
        known = find_job(str(job), state)
        request = known.request
        status, refusal = _status_of_known(str(job), known, state.site)
        review = " ".join(review_lines(request, known.answers, state.site))
        if known.stored is not None:
            answers = known.stored.answers
            status = " ".join([status, *site_entry_lines(request, answers, state.site, known.recorded)])
            can_list = not is_overridden(request, answers)
    try:
        terms = job_terms.read(request.terms) if request.terms else None
    except ValueError as error:
        raise CliError(f"{job}: the job's terms cannot be parsed, so the agent rejects it: {error!r}") from None
    spending = " ".join(spending_lines(request, state))
    described = JobAtSilo(
        request=request,
        terms=terms,
        site=state.site,
        status=status,
        spending=spending,
        exists=manifest is None,
        refusal=refusal,
        installed=state.found,
        site_entry=format_entry(request) if can_list else "",
    )
    described = replace(described, probed=latest_confinement(state, request, exists=manifest is None))
    described = replace(described, comparison=" ".join(comparison_lines(request, state)), review=review)
    title = f"Job {request.namespace}/{request.job} in silo {state.site.silo}"
    today = datetime.datetime.now(datetime.UTC).date().isoformat()
    summary = JobSummary(title, today, warnings(request), sections(described))
    click.echo(summary.html() if html else summary.text(), nl=False)


def _status_of_known(name: str, known: KnownJob, site: SiteFile) -> tuple[str, str]:
    """Returns what `_status` does. For a job without a stored request, that is what the audit record says."""
    request = known.request
    if known.stored is not None:
        defaults = entries.site_defaults_of(known.recorded, request)
        return _status(request, site, known.stored.answers_for(request, site), site_defaults=defaults)
    entry = last_decisions(known.recorded)[request.name]
    if request.fingerprint != entry["fingerprint"]:
        raise CliError(f"{name}: its terms were too long for the audit record; use --manifest")
    status = f"The audit record last has it as {entry['audit']} ({entry['reason']}), at {entry['time']}."
    ends = (one for one in known.recorded if one["audit"] == entries.ENDED and one["uid"] == request.uid)
    status += next((f" It has ended, as recorded at {end['time']}." for end in ends), "")
    last = [one for one in known.recorded if entries.subject_of(one) == entries.subject_of(entry)][-1]
    if last["audit"] == entries.GONE:
        status += f" Its client was removed, as recorded at {last['time']}."
    return status, entry["detail"] if entry["audit"] == entries.REFUSED else ""


def _status(
    request: ApprovalRequest, site: SiteFile, answers: Answers | None, *, site_defaults: str = DEFAULTS_RELEASE
) -> tuple[str, str]:
    """Returns the job's status, and the rule that refuses the job, if any.

    Args:
        answers: The stored approvals and denials, or None if the job does not exist.
    """
    if not request.image:  # the hub will choose one, so all other rules are checked
        site = allowing_any_image(site)
    decision = decide(replace(client_of(request, site.silo), site_defaults=site_defaults), site, answers or {})
    if decision.reason not in TO_BE_ASKED:
        return f"The site file refuses this job: {decision.message}.", decision.detail
    if answers is None:
        unless = "" if request.image else ", if it allows the image that the hub chooses"
        return f"This job does not exist yet. The site file would allow it{unless}.", ""
    if decision.reason in (reasons.POLICY_ALLOWS, reasons.DENIED):
        answer = answers[request.name]
        series = f", as a job of {answer.series}" if isinstance(answer, SeriesAnswer) else ""
        return f"{answer.verdict} {describe_author(answer.by, answer.at)}{series}.", ""
    return f"It waits: {decision.message}.", ""
