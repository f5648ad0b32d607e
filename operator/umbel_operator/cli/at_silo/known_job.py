"""Finds the job that an administrator names to `show` or `diff`: among the requests, or else in the audit record."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, fields

from umbel.errors import CliError
from umbel_operator.agent.approvals.shown import ShownRequests
from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.audit.approved_images import ImageAnswer
from umbel_operator.agent.values.request import ApprovalRequest
from umbel_operator.cli.at_silo.agent_state import AgentState
from umbel_operator.cli.at_silo.earlier_images import known_answers
from umbel_operator.cli.at_silo.stored_approvals import StoredApprovals, named, read_record_if_allowed, stored_requests


@dataclass(frozen=True, slots=True)
class KnownJob:
    """A job that has asked to run in this silo.

    Attributes:
        stored: The approvals that hold the job's request. None for a job that needed no approval, that the policy
            refuses, or that is gone.
        recorded: The audit record, if this user may read it.
        answers: This silo's answers for all images, not only for this job's image.
    """

    request: ApprovalRequest
    stored: StoredApprovals | None
    recorded: Sequence[chain.Entry]
    answers: Sequence[ImageAnswer]


def find_job(name: str, state: AgentState) -> KnownJob:
    """Notes the request as shown, so that `approve` refuses its name if it changes afterwards. Raises CliError."""
    waiting = stored_requests(state) if state.site.policy.approval == "Manual" else []
    stores = {stored for _, stored in waiting}
    request = named(name, [request for request, _ in waiting])
    if request is None:
        entire = chain.read(state.run(lambda storage: storage.record.parts())).entries
        return KnownJob(_find_recorded(name, entire), None, entire, known_answers(entire, stores))
    with contextlib.suppress(OSError):  # `approve --digest` checks the request without this note
        ShownRequests(state.folder).show([request])
    approvals = next(stored for candidate, stored in waiting if candidate is request)
    recorded = read_record_if_allowed(state)
    return KnownJob(request, approvals, recorded or (), known_answers(recorded, stores))


def last_decisions(recorded: Sequence[chain.Entry]) -> dict[str, chain.Entry]:
    """Returns the agent's last decision about each request, by its name."""
    return {entry["name"]: entry for entry in recorded if "fingerprint" in entry}


def _find_recorded(name: str, recorded: Sequence[chain.Entry]) -> ApprovalRequest:
    last = last_decisions(recorded)
    request = named(name, [_recorded_request(entry) for entry in last.values()])
    if request is None:
        raise CliError(f"{name}: this silo knows no such job; `umbel agent audit` lists those that it has seen")
    return request


def _recorded_request(entry: chain.Entry) -> ApprovalRequest:
    given = {field.name: entry[field.name] for field in fields(ApprovalRequest) if field.name in entry}
    submitter = entry["submitter_claimed_by_hub"]
    return ApprovalRequest(**given, submitter="" if submitter == entries.UNKNOWN else submitter)
