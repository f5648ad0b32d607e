"""Explains, for `pending` and `show`, why `policy.approvedRequests` does not have the expected effect on a request."""

from collections.abc import Sequence

from pydantic.alias_generators import to_camel

from umbel_operator.agent.audit.chain import Entry
from umbel_operator.agent.decisions.site_approvals import is_overridden, listed_digests
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.answers import Answers, approval_state
from umbel_operator.agent.values.request import ApprovalRequest

RESTART = "The agent reads the site file only when it starts; restart it."
NOT_READ_YET = f"policy.approvedRequests lists this request, but the agent has not applied that entry. {RESTART}"
STILL_APPROVED = f"policy.approvedRequests no longer lists this request, but the agent still approves it. {RESTART}"
OVERRIDDEN = "policy.approvedRequests lists this request, but a denial overrides that; `umbel agent approve` lifts it."


def is_withdrawal_pending(request: ApprovalRequest, site: SiteFile) -> bool:
    """Whether the agent still follows an entry that was removed from the site file."""
    return request.approved_in_site_file and request.fingerprint not in listed_digests(request, site)


def site_entry_lines(
    request: ApprovalRequest, answers: Answers, site: SiteFile, recorded: Sequence[Entry]
) -> list[str]:
    """Returns no line if the site file says nothing about the job, or if its entry works.

    Args:
        answers: The answers of `umbel agent approve` and `deny`.
        recorded: The audit record, or nothing if this user may not read it.
    """
    digests = listed_digests(request, site)
    if approval_state(request, answers) == "Approved":
        return []
    if is_overridden(request, answers):
        return [OVERRIDDEN] if request.fingerprint in digests else []
    if request.approved_in_site_file:
        return [STILL_APPROVED] if is_withdrawal_pending(request, site) else []
    if request.fingerprint in digests:
        return [NOT_READ_YET]
    if digests:
        why = _explain_other_digest(request, digests, recorded)
        return [f"Its entry in policy.approvedRequests does not count: {why}. `umbel agent show` prints a new entry."]
    for index, entry in enumerate(site.policy.approved_requests):
        if entry.digest == request.fingerprint:
            return [f"policy.approvedRequests[{index}] has its digest, but names another job: {entry.job}."]
    return []


def _explain_other_digest(request: ApprovalRequest, digests: Sequence[str], recorded: Sequence[Entry]) -> str:
    approved = next((entry for entry in reversed(recorded) if entry.get("fingerprint") in digests), None)
    if approved is None:
        return "the digest differs, so the job was changed or created again, or the digest was copied incorrectly"
    if approved["uid"] != request.uid:
        return "it approved another job of this name"
    changed = [to_camel(name) for name, value in request.bound().items() if approved.get(name) != value]
    return f"the request has changed in {', '.join(changed)}" if changed else "the request has changed"
