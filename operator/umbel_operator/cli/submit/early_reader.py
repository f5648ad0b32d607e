"""Starts the pod that reads a job's results during the job's last rounds, so that it runs when the job ends.

The pod starts only beside a running server, on its node, and so takes only room that the server does not need. If the
server's pod is stopped or replaced, the reading pod is deleted at once, because it could hold the volume or the quota
that the next server needs. There is one attempt for each wait. Without it, the pod starts after the job's end.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Self

from umbel.common.contracts import job_states
from umbel_operator.api.conditions import seconds
from umbel_operator.api.stored_status import read_summary
from umbel_operator.cli import following
from umbel_operator.cli.outage_retrier import OutageRetrier
from umbel_operator.cli.overview import job_state
from umbel_operator.cli.results import volumes
from umbel_operator.cli.submit.hub_run import find_volume
from umbel_operator.kube import FEDERATED_JOB, POD, ApiError, Kube, Object, volume_reader
from umbel_operator.kube.kubeconfig import AccessError

LEAD_SECONDS = 15.0  # before the job's expected end
HOLD_SECONDS = 60.0  # the pod is deleted if the job has not ended by then
CHECK_SECONDS = 1.0


class EarlyReader:
    """The reading pod of one wait for a job. The end of the block deletes the pod."""

    def __init__(self, kube: Kube) -> None:
        self._kube = kube
        self._reader = volume_reader.SharedReader()
        self._holding: asyncio.Task[None] | None = None
        self._needed = asyncio.Event()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._holding is not None:
            self._holding.cancel()
            await asyncio.gather(self._holding, return_exceptions=True)
        await self._delete_pod()

    async def follow_job(self, retrier: OutageRetrier, job: Object, show: Callable[[Object], None]) -> Object:
        """Like `following.follow_job`, and observes the job at each poll."""

        def show_and_observe(latest: Object) -> None:
            show(latest)
            self.observe(latest)

        return await following.follow_job(retrier, job, show_and_observe)

    def observe(self, job: Object) -> None:
        """Starts the pod in the background if the job is about to end."""
        expected_end = read_summary(job).round.expected_end
        if self._holding is None and expected_end and seconds(expected_end) - self._kube.now() <= LEAD_SECONDS:
            self._holding = asyncio.create_task(self._hold(job))

    async def take(self) -> volume_reader.SharedReader:
        """Returns the reader for the ended job's download, once a start that has begun has succeeded or failed."""
        self._needed.set()
        if self._holding is not None:
            await self._holding
        return self._reader

    async def _hold(self, job: Object) -> None:
        is_needed = False
        with contextlib.suppress(ApiError, AccessError):  # the download reports an error that lasts
            is_needed = await self._start_and_watch(job)
        if not is_needed:
            await self._delete_pod()

    async def _start_and_watch(self, job: Object) -> bool:
        """Returns True if the job has ended, and False if the pod has to be deleted first."""
        volume = await find_volume(self._kube, job)
        if volume is None:
            return False
        claim = await volumes.claim(self._kube, replace(volume, reader=self._reader), volume.image)
        if claim.user is None:
            return False
        starting = asyncio.create_task(volume_reader.start_early(self._kube, claim))
        try:
            return await self._wait_for_end(job, claim.user) and await starting
        finally:
            starting.cancel()
            await asyncio.gather(starting, return_exceptions=True)

    async def _wait_for_end(self, job: Object, server: Object) -> bool:
        """Returns True when the job ends, and False if its server goes away before that or the time is up."""
        meta = server["metadata"]
        end = time.monotonic() + HOLD_SECONDS
        while time.monotonic() < end:
            with contextlib.suppress(TimeoutError):
                return await asyncio.wait_for(self._needed.wait(), CHECK_SECONDS)
            current = await self._kube.get(POD, meta["name"], meta["namespace"])
            if (
                current is None
                or current["metadata"]["uid"] != meta["uid"]
                or "deletionTimestamp" in current["metadata"]
            ):
                latest = await self._kube.get(FEDERATED_JOB, job["metadata"]["name"], meta["namespace"])
                return latest is not None and job_state(latest) in job_states.ENDED
        return False

    async def _delete_pod(self) -> None:
        with contextlib.suppress(ApiError, AccessError):  # an idle pod exits, and the operator then deletes it
            await self._reader.aclose()
