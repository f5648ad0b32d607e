"""Follows a job on a hub to its end, for `umbel status --wait` and for `SubmittedJob.wait`."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable

from umbel.errors import CliError
from umbel_operator.cli.outage_retrier import OutageRetrier
from umbel_operator.cli.overview import job_state
from umbel_operator.cli.status_age import describe_status_age
from umbel_operator.hub import reasons
from umbel_operator.kube import FEDERATED_JOB, Object

LOOK_SECONDS = 1.0
LOOKS_PER_LEASE = 30  # the operator's Lease is read once in so many looks at the job


async def follow_job(retrier: OutageRetrier, job: Object, show: Callable[[Object], None]) -> Object:
    """Calls ``show`` with the job about once a second, and returns the job once it has ended. Raises CliError if it is
    deleted before that."""
    kube = retrier.kube
    meta = job["metadata"]
    looks = itertools.count()
    was_outdated = False
    while job_state(job) not in (reasons.COMPLETE, reasons.FAILED):
        show(job)
        await asyncio.sleep(LOOK_SECONDS)
        latest = await retrier.call(lambda: kube.get(FEDERATED_JOB, meta["name"], meta["namespace"]))
        if latest is None or latest["metadata"]["uid"] != meta["uid"]:
            raise CliError(f"{meta['name']}: was deleted before its end was seen; `umbel model list` shows the rest")
        job = latest
        if next(looks) % LOOKS_PER_LEASE == 0:
            age = await describe_status_age(kube, job)
            if age and not was_outdated:
                retrier.notify(age)
            was_outdated = bool(age)
    return job
