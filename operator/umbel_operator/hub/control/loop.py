"""Decides when one FederatedJob is reconciled. What a reconcile does is in `JobController`.

Each job has one loop, so no two reconciles of a job run at the same time. The loop waits until a watch reports a
change, until time alone may change something, or until the job's server is to be polled. A reconcile that fails is
repeated after a growing pause; no error ends the loop.
"""

import asyncio
import contextlib
import math
import random
import time
from collections.abc import Callable
from dataclasses import replace

from umbel.common.backoff import Backoff
from umbel.status import job_reasons as reasons
from umbel_operator.api.stored_status import read_summary
from umbel_operator.hub.admin import Unreachable
from umbel_operator.hub.cache.staleness import ClientName, Stale
from umbel_operator.hub.control.context import HubContext
from umbel_operator.hub.control.controller import JobController
from umbel_operator.hub.observed import Object
from umbel_operator.hub.planning import requeue_intervals, server_pod
from umbel_operator.hub.planning.plan import Delete, JobPlan
from umbel_operator.kube import ApiError
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

WATCHES_SECONDS = 5.0  # how long one try to release a deleted job waits for the watches of silos and clients
ANSWER_SECONDS = 10.0  # how long a deleted job waits for its running server to answer


class JobLoop:
    """The task that reconciles one job whenever something has changed.

    ``lock`` is held during a reconcile; the deletion of the job waits for it.
    """

    def __init__(self, obj: Object, context: HubContext) -> None:
        self.lock = asyncio.Lock()
        self.controller = JobController(obj, context, self.wake)
        self._context = context
        self._woken = asyncio.Event()
        self._wakes = 0
        self._pauses = Backoff(*requeue_intervals.RETRY_SECONDS)
        self._silent_since: float | None = None  # set while the server of a deleted job does not answer
        self._started_again = False  # whether such a server was restarted to report its job's outcome

    @property
    def obj(self) -> Object:
        return self.controller.obj

    # ---- what wakes the loop

    def wake(self) -> None:
        """Requests a reconcile soon, because something that the job depends on has changed."""
        self._wakes += 1
        self.controller.cache.idle_until = None
        self._woken.set()

    def client_changed(self, name: ClientName, version: int | None) -> None:
        """Handles a watch event for one of the job's FederatedClients.

        Args:
            version: The client's resource version. None if the client was deleted, and 0 if the version is unknown.
        """
        staleness = self.controller.cache.staleness
        if version is None:
            staleness.client_deleted(name)
        elif not staleness.client_changed(name, version):
            return
        self.wake()

    def silos_changed(self, silos: set[str]) -> None:
        self.controller.writes.retry_now(silos)
        self.wake()

    def pod_changed(self, pod: Object) -> None:
        self.controller.cache.pod_changed(pod)
        self.wake()

    def uses_any(self, silos: set[str]) -> bool:
        """Whether one of these silos may take part in the job. If the job's spec was refused, the job still runs with
        an earlier spec, whose silos are not known here."""
        listed = {silo["name"] for silo in self.obj["spec"].get("silos") or ()}
        if listed & silos or "siloSelector" in self.obj["spec"]:
            return True
        return read_summary(self.obj).condition(reasons.SPEC_ACCEPTED).is_false

    # ---- reconciling

    async def run(self, stopped: Callable[[], bool]) -> None:
        """Reconciles until ``stopped`` returns True or the task is cancelled."""
        await self._context.silos.ready()
        await self._context.clients.ready()
        try:
            while not stopped():
                self._woken.clear()
                began = time.monotonic()
                async with self.lock:
                    if stopped():
                        return
                    again = await self._guarded_reconcile()
                took = time.monotonic() - began
                self._context.metrics.reconciled("FederatedJob", took)
                await self._wait(again, took)
        finally:
            self._context.polled.discard(self.obj["metadata"]["uid"])

    async def _guarded_reconcile(self) -> float:
        """Reconciles and returns the seconds until the next time. After a failure nothing in the cache is relied
        on."""
        try:
            again = await self._reconcile_once()
            self._pauses.reset()
            return again
        except (ApiError, AccessError, Unreachable) as error:
            await self.controller.report_failure(error)
        except Exception as error:  # a bug must not leave the job without its loop
            logs.error("fault", trace=True, job=self.obj["metadata"]["name"])
            await self.controller.report_failure(error)
        self.controller.cache.clear()
        return self._pauses.next()

    async def _reconcile_once(self) -> float:
        """Reconciles, unless that would change nothing. Returns the seconds until the next one."""
        now = time.time()
        wakes = self._wakes
        controller = self.controller
        cache = controller.cache
        stale = controller.take_stale()
        if stale:
            async with self._context.reconciles:
                await controller.read(stale)
                cache.compress()
        await controller.read_server()
        until_poll = self._seconds_until_poll()
        until = cache.idle_until
        if until is None or now >= until:
            async with self._context.reconciles:
                plan = await controller.reconcile(now)
                cache.compress()
            meta = controller.obj["metadata"]
            actions = [type(action).__name__ for action in plan.actions]
            logs.debug("reconciled", job=meta["name"], namespace=meta["namespace"], actions=actions)
            if plan.changes:
                return 0.0
            until = now + plan.again * random.uniform(0.9, 1.0)
            cache.idle_until = until if not plan.actions and self._wakes == wakes else None
        return max(0.0, min(until - now, controller.seconds_until_stale(), until_poll))

    def _seconds_until_poll(self) -> float:
        """Seconds until the server's status is read again. The more servers run, the less often each is polled."""
        uid = self.obj["metadata"]["uid"]
        polled = self._context.polled
        if not server_pod.runs(self.controller.cache.observed.pod):
            polled.discard(uid)
            return math.inf
        polled.add(uid)
        return requeue_intervals.poll_seconds(len(polled)) * random.uniform(0.9, 1.0)

    async def release(self) -> bool:
        """Reconciles a job that is being deleted. Returns False while its server still hands the final model to
        the silos, or may still report that there is one; then it has to be called again. Raises ApiError, AccessError
        or Unreachable."""
        controller = self.controller
        controller.cache.clear()
        async with self._context.reconciles:
            await controller.read(replace(controller.take_stale(), clients=frozenset()))
        await controller.read_server()
        if not controller.has_ended:
            return not await self._outcome_may_come()
        try:
            async with asyncio.timeout(WATCHES_SECONDS):
                await self._context.silos.ready()
                await self._context.clients.ready()
        except TimeoutError:
            return False
        async with self._context.reconciles:
            await controller.read(Stale(False, False, None))
        plan = controller.plan(time.time())
        if plan.lingers:
            await controller.execute(plan)  # records where the model is
        return not plan.lingers

    async def _outcome_may_come(self) -> bool:
        """Whether the server may still report that its job is complete, although it has not answered now. A server that
        has ended with a complete job is started again at once, and not only after the kubelet's pause."""
        controller = self.controller
        now = time.monotonic()
        pod = controller.cache.observed.pod
        if self._started_again:
            return True
        if pod is None or controller.cache.server.status is not None:
            return False  # there is no final model
        if server_pod.runs(pod):
            self._silent_since = now if self._silent_since is None else self._silent_since
            return now - self._silent_since < ANSWER_SECONDS
        if not server_pod.has_completed(pod):
            return False
        meta = pod["metadata"]
        await controller.execute(
            JobPlan((Delete("Pod", self.obj["metadata"]["namespace"], meta["name"], meta["uid"]),))
        )
        self._started_again = True
        return True

    # ---- waiting

    async def _wait(self, again: float, took: float) -> None:
        """Waits for ``again`` seconds, or until the loop is woken and a burst of changes has passed. The last reconcile
        took ``took`` seconds."""
        ended = time.monotonic()
        if again > requeue_intervals.CLEAR_SECONDS and self.controller.is_dormant:
            if await self._is_woken(requeue_intervals.CLEAR_SECONDS):
                return
            self.controller.cache.clear()
            again -= requeue_intervals.CLEAR_SECONDS
        if again > 0 and await self._is_woken(again):
            rest = requeue_intervals.settle_seconds(time.monotonic() - ended, took, random.uniform(0.5, 1.5))
            await asyncio.sleep(min(rest, again))

    async def _is_woken(self, seconds: float) -> bool:
        """Waits for at most ``seconds``."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._woken.wait()
        return self._woken.is_set()
