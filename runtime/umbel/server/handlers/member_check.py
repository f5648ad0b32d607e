"""Refuses calls that do not belong to the job, and counts them."""

from typing import Protocol

from umbel.server.telemetry.traffic import Traffic
from umbel.wire.transport import Refusal


class Members(Protocol):
    """A source that knows which silos are members of the job."""

    def is_member(self, silo: str, /) -> bool: ...


class MemberCheck:
    """The check that a call comes from a member, and is meant for this job."""

    def __init__(self, engine: Members, uid: str, traffic: Traffic) -> None:
        self._engine = engine
        self._uid = uid
        self._traffic = traffic

    def check(self, silo: str, job_uid: str, method: str) -> None:
        """Checks that a call comes from a member and is meant for this job.

        Raises:
            Refusal: The silo is not a member, or ``job_uid`` belongs to another job.
        """
        if not self._engine.is_member(silo):
            self._traffic.requests[method, "PERMISSION_DENIED"] += 1
            raise Refusal("PERMISSION_DENIED", "not a member of this job")
        if job_uid != self._uid:
            self._traffic.requests[method, "FAILED_PRECONDITION"] += 1
            self._traffic.refused["OTHER_JOB"] += method == "PutUpdate"
            raise Refusal("FAILED_PRECONDITION", "this server is running a different job")
