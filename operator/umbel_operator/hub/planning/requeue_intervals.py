"""How long the loop of a job waits before it does something again. Pure.

An idle loop reacts to a change at once. A busy one waits a little, so that changes that come in a burst are handled by
one reconcile. While nothing changes, the parts of a job that no watch reports are read again at fixed intervals.
"""

from typing import NamedTuple

from umbel.status import job_reasons as reasons
from umbel_operator.api import placement
from umbel_operator.api.job_status import StatusSummary
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.observed import Object
from umbel_operator.hub.planning import server_pod

SETTLE_SECONDS = 0.1  # one change in a cluster usually causes several events
RECONCILES_AT_ONCE = 16  # each holds its whole job in memory, and more would not make the API server faster
POLL_SECONDS = 1.0  # the time between two requests for a server's /status
POLLS_A_SECOND = 50.0  # the limit for all servers together, because each request is a TLS handshake
READ_SECONDS = 300.0  # how often the objects that no watch reports are read
ADDRESS_SECONDS = 15.0  # the same interval while the server waits for an address, or for an earlier job
POD_SECONDS = 60.0  # how often a pod that is not ready is read, along with its node
NO_POD_SECONDS = 15.0  # how often a missing pod is looked for; it may have been refused
RETRY_SECONDS = (1.0, 60.0)  # the first and the longest pause after failed reconciles
CLEAR_SECONDS = 30.0  # the cache of a job without a server is cleared after this time without a change


class ReadIntervals(NamedTuple):
    """The seconds between two reads of the job's objects, and of its server's pod."""

    objects: float
    pod: float


def read_intervals(job: Object, pod: Object | None) -> ReadIntervals:
    status = read_summary(job)
    stage = status.condition(reasons.PROGRESSING).reason
    routed = ((job["spec"].get("server") or {}).get("expose") or {}).get("type") == "Gateway"  # it may refuse the route
    waits_for_address = stage == reasons.WAITING_FOR_ENDPOINT or (routed and stage == reasons.WAITING_FOR_SILOS)
    waits = waits_for_address or stage == reasons.WAITING_FOR_EARLIER_JOB
    return ReadIntervals(ADDRESS_SECONDS if waits else READ_SECONDS, _pod_seconds(job, status, pod))


def _pod_seconds(job: Object, status: StatusSummary, pod: Object | None) -> float:
    if pod is None:
        return NO_POD_SECONDS if server_pod.is_expected(job) else READ_SECONDS
    server = status.condition(reasons.SERVER_READY)
    may_share_volume = job["spec"].get("continueFrom") or server.reason == reasons.VOLUME_IN_USE
    if may_share_volume and placement.can_move(pod):
        return placement.CHECK_SECONDS
    return POD_SECONDS if server_pod.may_be_lost(pod) else READ_SECONDS


def settle_seconds(since: float, took: float, jitter: float) -> float:
    """Seconds from a wake-up to the next reconcile. The last reconcile ended ``since`` seconds ago and took ``took``
    seconds; a loop rests as long as it worked. ``jitter`` is about 1."""
    return max(0.0, max(SETTLE_SECONDS, took) * jitter - since)


def poll_seconds(servers: int) -> float:
    """Seconds between two requests to the same server, if this many servers are polled."""
    return max(POLL_SECONDS, servers / POLLS_A_SECOND)
