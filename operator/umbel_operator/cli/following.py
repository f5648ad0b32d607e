"""Follows a job on a hub to its end, for `umbel status --wait` and for `SubmittedJob.wait`."""

import asyncio
import itertools
from collections.abc import Callable

from umbel.common.contracts import job_states
from umbel.errors import CliError
from umbel_operator.cli.outage_retrier import OutageRetrier
from umbel_operator.cli.overview import job_state
from umbel_operator.cli.status_age import WITHOUT_OPERATOR, describe_status_age
from umbel_operator.kube import FEDERATED_JOB, Object

POLL_SECONDS = 1.0
# For the first minute the job is polled more often, because a second is a noticeable part of a short job.
FAST_POLLS = 240
FAST_POLL_SECONDS = 0.25
POLLS_PER_LEASE = 30  # the operator's Lease is read once in this many polls of the job


async def follow_job(retrier: OutageRetrier, job: Object, show: Callable[[Object], None]) -> Object:
    """Calls ``show`` with the job at each poll, and returns the job once it has ended. Raises CliError if it is
    deleted before that."""
    kube = retrier.kube
    meta = job["metadata"]
    poll_numbers = itertools.count()
    was_outdated = False
    while job_state(job) not in job_states.ENDED:
        show(job)
        poll_number = next(poll_numbers)
        await asyncio.sleep(min(FAST_POLL_SECONDS, POLL_SECONDS) if poll_number < FAST_POLLS else POLL_SECONDS)
        latest = await retrier.call(lambda: kube.get(FEDERATED_JOB, meta["name"], meta["namespace"]))
        if latest is None or latest["metadata"]["uid"] != meta["uid"]:
            raise CliError(
                f"{meta['name']}: the job was deleted before it was seen to finish; `umbel model list` shows the rest"
            )
        job = latest
        if poll_number % POLLS_PER_LEASE == 0:
            age = await describe_status_age(kube, job)
            if age and not was_outdated:
                retrier.notify(f"{age}; {WITHOUT_OPERATOR}")
            was_outdated = bool(age)
    return job
