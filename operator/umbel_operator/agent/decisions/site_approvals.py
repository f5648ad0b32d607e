"""Turns the entries of `policy.approvedRequests` into answers, like those of `umbel agent approve`. Pure.

An entry counts only if both its job and its digest match. A denial overrides it. A change request overrides the entries
that existed when it was made, so that a hub cannot return to a rejected version, but a new entry can approve the next.
An overridden entry stays overridden when another version is approved.
"""

from collections.abc import Iterable, Iterator, Sequence

from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.answers import Answers, SiteAnswer, approval_state
from umbel_operator.agent.values.request import ApprovalRequest


def format_entry(request: ApprovalRequest) -> str:
    """Returns the line that approves a request."""
    return f"- {{job: {request.namespace}/{request.job}, digest: {request.fingerprint}}}"


def listed_digests(request: ApprovalRequest, site: SiteFile) -> list[str]:
    """Returns the digests of all entries with the job's name."""
    return [entry.digest for entry in site.policy.approved_requests if entry.job in request.job_names]


def is_overridden(request: ApprovalRequest, answers: Answers) -> bool:
    """Whether a denial keeps an entry for this request from counting."""
    answer = answers.get(request.name)
    if answer is not None and request.fingerprint in answer.overridden.split():
        return True
    return approval_state(request, answers) == "Denied"


def with_site_approval(request: ApprovalRequest, answers: Answers, digests: Sequence[str]) -> Answers:
    """Returns the answers that apply to a request if the site file lists its job with these digests."""
    if approval_state(request, answers) == "Approved" or is_overridden(request, answers):
        return answers
    if request.fingerprint in digests:
        return {request.name: SiteAnswer(request.fingerprint)}
    if digests and request.name not in answers:  # an entry for another version, or a mistyped one
        return {request.name: SiteAnswer(digests[-1])}
    return answers


def describe_unused_entries(site: SiteFile, requests: Iterable[ApprovalRequest]) -> Iterator[str]:
    """Yields a line for each entry that approves none of the silo's current requests."""
    requests = list(requests)
    for index, entry in enumerate(site.policy.approved_requests):
        digests = [request.fingerprint for request in requests if entry.job in request.job_names]
        position = f"policy.approvedRequests[{index}]"
        if not digests:
            yield f"{position}: this silo has no request for job {entry.job}; if the job was deleted, remove the entry"
        elif entry.digest not in digests:
            remedy = (
                "compare it with `umbel agent show`, and correct or remove the entry, unless a raised deadline is "
                "still waiting for approval"
            )
            yield f"{position}: the digest does not match job {entry.job}; {remedy}"
