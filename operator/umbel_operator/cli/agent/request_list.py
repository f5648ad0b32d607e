"""What `umbel agent pending` shows of each request, and of each job that the site file refuses."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Self

from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.decisions.policy import TO_BE_ASKED
from umbel_operator.agent.values.printable import printable
from umbel_operator.agent.values.request import ApprovalRequest


@dataclass(frozen=True, slots=True)
class PendingRequest:
    """A request, with the state of its approval."""

    name: str
    namespace: str
    job: str
    dataset: str
    status: str
    digest: str
    image: str
    code: str
    resources: Mapping[str, Mapping[str, str]]
    deadline_seconds: int
    thresholds: Mapping[str, object]
    submitter: str
    purpose: str
    contact: str

    @classmethod
    def of(cls, request: ApprovalRequest, status: str) -> Self:
        return cls(
            name=request.name,
            namespace=request.namespace,
            job=request.job,
            dataset=request.dataset,
            status=status,
            digest=request.fingerprint,
            image=request.image,
            code=printable(request.code),
            resources=request.resources,
            deadline_seconds=request.deadline,
            thresholds=request.privacy,
            submitter=printable(request.submitter),
            purpose=printable(request.purpose),
            contact=printable(request.contact),
        )


@dataclass(frozen=True, slots=True)
class RefusedJob:
    """A job that the site file refuses."""

    name: str
    reason: str
    detail: str


@dataclass(frozen=True, slots=True)
class RequestList:
    """The result of `umbel agent pending`."""

    requests: Sequence[PendingRequest]
    refused: Sequence[RefusedJob] | None


def find_refused(recorded: Sequence[chain.Entry]) -> list[RefusedJob]:
    """Returns the jobs that the site file refuses. Only the audit record has them."""
    last = {entries.subject_of(entry): entry for entry in recorded}
    return [
        RefusedJob(*(printable(str(entry[key])) for key in ("name", "reason", "detail")))
        for entry in last.values()
        if entry["audit"] == entries.REFUSED and entry["reason"] not in TO_BE_ASKED
    ]
