"""Runs the loops of the jobs that are in the operator's own namespace, without a finalizer.

Deleting that namespace deletes the operator too. Nobody would then remove a finalizer, and the namespace would stay
forever. kopf sets one for every daemon, so these loops are plain tasks. The price is that the deletion of such a job
waits for nothing: what it leaves is removed afterwards, or else by `orphans`.
"""

import asyncio

from umbel_operator.api import names
from umbel_operator.hub.control.context import HubContext
from umbel_operator.hub.control.job_loops import JobLoops
from umbel_operator.hub.control.loop import JobLoop
from umbel_operator.hub.observed import Object
from umbel_operator.kube import ApiError
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs


class JobsWithoutFinalizer:
    """The tasks of these jobs."""

    def __init__(self, loops: JobLoops, context: HubContext) -> None:
        self._loops = loops
        self._context = context
        self._running: dict[str, tuple[JobLoop, asyncio.Task[None]]] = {}

    async def changed(self, obj: Object, *, deleted: bool) -> None:
        """Takes a job as a watch has returned it."""
        uid = names.job_uid(obj)
        context = self._context
        if not deleted and "deletionTimestamp" not in obj["metadata"]:
            if uid not in self._running:
                loop = self._loops.get_or_make(obj, context)
                self._running[uid] = loop, asyncio.create_task(loop.run(lambda: uid not in self._running))
            return
        await self._stop(uid)
        self._loops.remove(uid)
        try:
            await context.executor.remove(obj, await context.reader.list_clients(obj))
        except (ApiError, AccessError) as error:
            logs.warning("a deleted job was not cleaned up", job=obj["metadata"]["name"], error=str(error))

    async def stop_all(self) -> None:
        await asyncio.gather(*map(self._stop, list(self._running)))

    async def _stop(self, uid: str) -> None:
        """A reconcile that has begun is completed."""
        found = self._running.pop(uid, None)
        if found is not None:
            loop, task = found
            async with loop.lock:
                task.cancel()
            await asyncio.wait([task])
