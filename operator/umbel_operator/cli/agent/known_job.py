"""Finds the job that an administrator names to `show` or `diff`: among the requests, or else in the audit record."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, fields

from umbel.errors import CliError
from umbel_operator.agent.approvals.shown import ShownRequests
from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.audit.approved_images import ImageAnswer
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.cli.agent.agent_state import AgentState
from umbel_operator.cli.agent.earlier_images import known_answers
from umbel_operator.cli.agent.stored_approvals import StoredApprovals, named, read_record_if_allowed, stored_requests


@dataclass(frozen=True, slots=True)
class KnownJob:
    """A job that has asked to run in this silo.

    Attributes:
        stored: The approvals that hold the job's request. None for a job that needed no approval, that the policy
            refuses, or that is gone.
        recorded: The audit record, if this user may read it.
        answers: This silo's answers for all images, not only for this job's image.
        has_unseen_changes: Whether `approve` refuses the job's name, because this user was shown another version.
    """

    request: ApprovalRequest
    stored: StoredApprovals | None
    recorded: Sequence[chain.Entry]
    answers: Sequence[ImageAnswer]
    has_unseen_changes: bool = False


def find_job(name: str, state: AgentState, *, shows_whole_request: bool = True) -> KnownJob:
    """Finds a job and notes its request as shown, so that `approve` refuses its name if it changes afterwards.

    Args:
        shows_whole_request: If False, the note about another version stays, and the caller has to show the changes.

    Raises:
        CliError: If no job or more than one job has that name.
    """
    waiting = stored_requests(state) if state.site.policy.approval == "Manual" else []
    stores = {stored for _, stored in waiting}
    request = named(name, [request for request, _ in waiting])
    if request is None:
        entire = chain.read(state.run(lambda storage: storage.record.parts())).entries
        return KnownJob(_find_recorded(name, entire), None, entire, known_answers(entire, stores))
    shown = ShownRequests(state.folder)
    has_unseen_changes = not shows_whole_request and any(shown.changed(request, alias) for alias in request.job_names)
    if not has_unseen_changes:
        with contextlib.suppress(OSError):  # `approve --digest` checks the request without this note
            shown.show([request])
    approvals = next(stored for candidate, stored in waiting if candidate is request)
    recorded = read_record_if_allowed(state)
    return KnownJob(request, approvals, recorded or (), known_answers(recorded, stores), has_unseen_changes)


def last_decisions(recorded: Sequence[chain.Entry]) -> dict[str, chain.Entry]:
    """Returns the agent's last decision about each request, by its name."""
    return {entry["name"]: entry for entry in recorded if "fingerprint" in entry}


def _find_recorded(name: str, recorded: Sequence[chain.Entry]) -> ApprovalRequest:
    last = last_decisions(recorded)
    request = named(name, [_recorded_request(entry) for entry in last.values()])
    if request is None:
        raise CliError(f"job {name} not found in this silo; `umbel agent audit` lists the known jobs")
    return request


def _recorded_request(entry: chain.Entry) -> ApprovalRequest:
    given = {field.name: entry[field.name] for field in fields(ApprovalRequest) if field.name in entry}
    submitter = entry["submitter_claimed_by_hub"]
    return ApprovalRequest(**given, submitter="" if submitter == entries.UNKNOWN else submitter)
