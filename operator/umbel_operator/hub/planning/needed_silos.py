"""Finds out which silos a job needs to go on: its quorum, or before that all the silos of its preparation. Pure.

The default of the quorum is in `umbel.manifest.resolve`.
"""

from collections.abc import Iterable

from umbel.job import FederatedJob
from umbel.manifest.preparation import asks
from umbel.status.categories import Category
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.observed import Object, Observed
from umbel_operator.hub.planning.participants import SiloStatus


def counting(job: FederatedJob, silos: Iterable[SiloStatus]) -> list[SiloStatus]:
    """Returns the silos that count towards the quorum. In a job that trains, test silos do not."""
    names = {silo.name for silo in job.spec.quorum_silos}
    return [silo for silo in silos if silo.participant.name in names]


def needed(obj: Object, job: FederatedJob, observed: Observed) -> int:
    """Returns how many of the `counting` silos the job needs now: all during its preparation, and then its quorum."""
    answer = observed.server.status
    # Without an answer of the server, only a committed round shows that the preparation has ended.
    preparing = asks(job.spec) and (answer.preparing if answer is not None else not read_summary(obj).round.number)
    return len(job.spec.quorum_silos) if preparing else job.spec.rounds.quorum or 1


def denials(job: FederatedJob, silos: Iterable[SiloStatus]) -> list[str]:
    """Returns the silos of the job's preparation that have denied the job."""
    denying = [silo.participant.name for silo in counting(job, silos) if silo.category is Category.DENIED]
    return denying if asks(job.spec) else []
