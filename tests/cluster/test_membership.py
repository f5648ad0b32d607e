"""A silo that is removed from a job is out at once: its session ends, whatever its client and its agent do."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

import pytest

from .endless_job import ENDLESS
from .two_clusters import OUT_SECONDS, SILOS, Federation, Job, well_behaved

pytestmark = pytest.mark.cluster

AWAY = "silo-4"
OTHERS = [{"name": silo, "dataset": f"digits-{n}-of-10"} for n, silo in enumerate(SILOS, 1) if silo != AWAY]


def test_a_silos_session_ends_when_it_is_suspended_or_removed(federation: Federation, troubled: str) -> None:
    """Its agent is away, so that nobody stops the client: the server alone can end the session."""
    with job(federation, "member", troubled) as left:
        with agent_away(federation, left):
            is_shut_out(left, federation.suspended(AWAY))
        left.until(lambda j: j.connected() == 4, "it is back")
        with agent_away(federation, left):
            is_shut_out(left, removed(left))
        left.until(lambda j: not j.client_pods(AWAY), "its client stopped")


def is_shut_out(left: Job, cause: AbstractContextManager[None]) -> None:
    refusals = left.client_log(AWAY).count("NOT_A_MEMBER")
    with cause:
        left.until(lambda j: j.connected() == 3, "its session ended", OUT_SECONDS)
        left.until(lambda j: j.client_log(AWAY).count("NOT_A_MEMBER") > refusals, "the client told so")
        left.until_round(left.status["round"]["number"] + 2)


@contextmanager
def job(federation: Federation, name: str, image: str) -> Iterator[Job]:
    rounds = {"total": ENDLESS, "updates": 3, "quorum": 3, "gatherSeconds": 5}
    with federation.job(name, app=well_behaved(image), rounds=rounds) as started:
        started.until_round(1)
        started.until(lambda j: j.connected() == 4, "everybody connected")
        yield started


@contextmanager
def agent_away(federation: Federation, of: Job) -> Iterator[None]:
    federation.kill(AWAY)
    try:
        yield
        assert of.client_pods(AWAY), "nobody has stopped its client"
    finally:
        federation.start_agent(AWAY)


@contextmanager
def removed(of: Job) -> Iterator[None]:
    of.patch(silos=OTHERS)
    yield
