"""Follows a job on a hub to its end, for `umbel status --wait` and for `SubmittedJob.wait`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from umbel.errors import CliError
from umbel_operator.cli.overview import job_state
from umbel_operator.hub import reasons
from umbel_operator.kube import FEDERATED_JOB, ApiError, Kube, Object

LOOK_SECONDS = 1.0


async def follow_job(kube: Kube, job: Object, show: Callable[[Object], None]) -> Object:
    """Calls ``show`` with the job about once a second, and returns the job once it has ended. Raises CliError if it is
    deleted before that."""
    meta = job["metadata"]
    while job_state(job) not in (reasons.COMPLETE, reasons.FAILED):
        show(job)
        await asyncio.sleep(LOOK_SECONDS)
        try:
            latest = await kube.get(FEDERATED_JOB, meta["name"], meta["namespace"])
        except ApiError as error:
            if 400 <= error.status < 500 and error.status != 429:
                raise
            continue  # a job of days outlasts a restart of the API server
        if latest is None or latest["metadata"]["uid"] != meta["uid"]:
            raise CliError(f"{meta['name']}: was deleted before its end was seen; `umbel model list` shows the rest")
        job = latest
    return job
