"""Tells a server that runs and does not answer the operator from one that is still starting. Pure.

Such a server may well be training, as behind a wrong NetworkPolicy. A process that has answered before, which the
job's status records, has started. Any other counts as starting for as long as its port refuses connections.
"""

from dataclasses import dataclass

from umbel_operator.api.job_status import StatusSummary
from umbel_operator.hub.observed import Observed
from umbel_operator.hub.planning import server_pod

# A busy server misses an answer now and then, and a Service takes a moment to lead to a pod that has become ready.
TOLERATED_SECONDS = 20.0


@dataclass(frozen=True, slots=True)
class Silence:
    """The state of a server that has started but does not answer.

    Attributes:
        seconds_left: The time until the job's status reports the silence.
    """

    has_answered: bool
    seconds_left: float

    @property
    def is_reported(self) -> bool:
        return self.seconds_left <= 0

    @property
    def keeps_status(self) -> bool:
        """Whether the status still shows what the server has said last."""
        return self.has_answered and not self.is_reported


def find_silence(before: StatusSummary, observed: Observed, now: float) -> Silence | None:
    """Returns None if the server answers, does not run, or may still be starting."""
    process = server_pod.identify_process(observed.pod)
    if observed.server.status is not None or process is None:
        return None
    if process == before.answered_by:
        return Silence(True, (observed.server.silent_since or now) + TOLERATED_SECONDS - now)
    ready_since = server_pod.ready_since(observed.pod)
    if ready_since is None or observed.server.refused:
        return None
    return Silence(False, ready_since + TOLERATED_SECONDS - now)


def last_answering_process(before: StatusSummary, observed: Observed) -> str:
    """Returns the new value of ``status.answeredBy``."""
    if observed.server.status is not None:
        return server_pod.identify_process(observed.pod) or ""
    return before.answered_by
