"""Does the work of a reconcile of one FederatedJob: reads its state, has `reconcile` decide, and carries out the plan.

`JobLoop` says when. The steps of a reconcile are separate methods, because the loop limits how many jobs use the API
server at the same time, but not how many wait for the status of their servers.
"""

import contextlib
import math
import time
from collections.abc import Callable
from dataclasses import replace

from umbel.rounds.reasons import WAITING_FOR_MEMBER_LIST
from umbel.status import job_reasons as reasons
from umbel_operator.api import names
from umbel_operator.api.scheduling import is_unschedulable
from umbel_operator.api.stored_status import read_status, read_summary
from umbel_operator.hub.admin import Malformed, NotListening, Unreachable
from umbel_operator.hub.ca.client_certificates import ClientCertificates
from umbel_operator.hub.ca.public_name import public_names
from umbel_operator.hub.cache.job_cache import JobCache
from umbel_operator.hub.cache.staleness import Stale
from umbel_operator.hub.cache.trim import resource_version, with_settled
from umbel_operator.hub.control.context import HubContext
from umbel_operator.hub.control.executor import RefusedWrite, WriteRecord
from umbel_operator.hub.manifests.second_transport import second_name, second_transport
from umbel_operator.hub.observed import Object, Observed, ServerAnswer
from umbel_operator.hub.planning import requeue_intervals, server_pod
from umbel_operator.hub.planning.endpoint import admin_address
from umbel_operator.hub.planning.job_stage import recorded_outcome
from umbel_operator.hub.planning.plan import JobPlan, objects_first
from umbel_operator.hub.reconcile import reconcile
from umbel_operator.hub.round_times import update_round_times
from umbel_operator.hub.status.writes import failure_actions
from umbel_operator.kube import ApiError
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs


class JobController:
    """The controller of one FederatedJob. It reads the job's state, requests a plan, and has the plan executed.

    Args:
        edited: Called when the job's spec has changed.

    Attributes:
        obj: The newest version of the FederatedJob that a watch or a write has returned.
    """

    def __init__(self, obj: Object, context: HubContext, edited: Callable[[], None]) -> None:
        self.obj = obj
        self.cache = JobCache()
        self.certificates = ClientCertificates()
        self.writes = WriteRecord({})
        self.has_planned = False
        self._context = context
        self._edited = edited
        self._has_begun = "status" in obj

    # ---- the job itself

    def offer(self, obj: Object) -> None:
        """Takes over a version of the job that a watch has returned, unless a write has returned a newer one."""
        if resource_version(obj) < resource_version(self.obj):
            return
        edited = any(obj["metadata"].get(name) != self.obj["metadata"].get(name) for name in ("generation", "labels"))
        self.obj = obj  # also if the version is the same: kopf keeps this object, so no second copy is needed
        if edited:
            self._edited()

    def _store_job(self, obj: Object) -> None:
        """Takes over the job that a write has returned, unless a watch has returned a newer one meanwhile."""
        if resource_version(obj) > resource_version(self.obj):
            self.obj = obj

    @property
    def is_dormant(self) -> bool:
        """Whether the job is suspended or has ended. There may be thousands of these, so little is kept of them."""
        return self.obj["spec"].get("suspend") is True or recorded_outcome(read_summary(self.obj)) is not None

    @property
    def has_ended(self) -> bool:
        """Whether the job has ended, according to its status or to its server."""
        return self.cache.server.reported.has_ended or recorded_outcome(read_summary(self.obj)) is not None

    # ---- reading

    def take_stale(self) -> Stale:
        """Returns the parts of the job's state that `read` has to read now."""
        intervals = requeue_intervals.read_intervals(self.obj, self.cache.observed.pod)
        return self.cache.staleness.take(time.monotonic(), intervals)

    def seconds_until_stale(self) -> float:
        pod = self.cache.observed.pod
        if self.is_dormant and pod is None:
            return math.inf
        return self.cache.staleness.seconds_left(time.monotonic(), requeue_intervals.read_intervals(self.obj, pod))

    async def read(self, stale: Stale) -> None:
        """Reads the stale parts from the API server. Raises ApiError."""
        known = self._context.clients.of(names.job_uid(self.obj))
        before = self.cache.observed if stale.clients == frozenset() else self.cache.expanded()
        observed = await self._context.reader.read(self.obj, before, stale, known, self.writes.applied)
        self.cache.store_read(observed, stale, known, time.monotonic())
        # No watch reports the model volume, whose deletion is one reason for which no node takes the pod.
        if is_unschedulable(observed.pod) and not is_unschedulable(before.pod) and not stale.objects:
            await self.read(Stale(True, False, frozenset()))

    async def read_server(self) -> None:
        """Reads the server's status, if its pod runs. A request to a Service without a pod would only time out."""
        meta = self.obj["metadata"]
        before = self.cache.server
        observed = self.cache.observed
        address = admin_address(observed.objects, self.obj)
        if address is None or not server_pod.runs(observed.pod):
            self.cache.store_server(ServerAnswer(silent_since=before.silent_since or time.time()))
            return
        try:
            status = await self._context.admin.status(address, meta["name"], meta["namespace"])
            now = time.time()
            times = update_round_times(before.times, status, now)
            # Devices come and go also while a round hangs.
            is_unchanged = replace(status, devices=before.reported.devices) == before.status
            since = before.unchanged_since if is_unchanged else now
            answer = ServerAnswer(status, unchanged_since=since, times=times)
        except Unreachable as error:
            answer = ServerAnswer(
                error=str(error),
                silent_since=before.silent_since or time.time(),
                refused=isinstance(error, NotListening),
                malformed=isinstance(error, Malformed),
            )
            if before.status is not None:
                self.cache.staleness.pod_changed()  # the pod's status may say why the server does not answer
        self.cache.store_server(answer)
        instructions = self.writes.instructions
        if instructions is None or answer.status is None or answer.status == before.status:
            return
        # On a new volume the epochs begin anew, so the same epoch may be that of another process.
        if instructions.epoch != answer.status.epoch or answer.status.reason == WAITING_FOR_MEMBER_LIST:
            self.writes.instructions = None  # the server has restarted and needs its instructions again

    def _completed(self, observed: Observed, now: float) -> Observed:
        """Adds what was not read from the API server: certificates, silos, and what this process has written."""
        ca = self._context.ca
        meta = self.obj["metadata"]
        certificates, faults = self.certificates.update(ca, observed.clients, now)
        secret = observed.objects.get(("Secret", meta["namespace"], names.server_tls(meta["name"])))
        transport = second_transport(self.obj)
        more = [second_name(transport, meta["name"], meta["namespace"])] if transport else []
        more += public_names(self.obj)
        return replace(
            observed,
            silos=self._context.silos.silos,
            server=self.cache.server,
            tls=ca.tls(meta["namespace"], meta["name"], secret, now, more),
            bundle=ca.bundle,
            certificates=certificates,
            request_faults=faults,
            applied=self.writes.applied,
            instructions=self.writes.instructions,
            write_failures=self.writes.failures,
            config_failures=self.cache.config_failures.count,
            invalid=self.writes.invalid,
            queue=self._context.turns.seen_by(names.job_uid(self.obj)),
        )

    # ---- deciding and writing

    def plan(self, now: float) -> JobPlan:
        """Returns the plan. ``now`` must be the Unix time before the state was read, so that a job that has ended in
        time is not taken to be late."""
        return reconcile(self.obj, self._completed(self.cache.expanded(), now), self._context.settings, now)

    async def reconcile(self, now: float) -> JobPlan:
        """Decides what to do, does it and returns it. Raises ApiError or Unreachable."""
        plan = self.plan(now)
        self._context.turns.store(names.job_uid(self.obj), plan.turn, now)
        self.has_planned = True
        if not self._has_begun:
            plan = objects_first(plan)
            self._has_begun = True
        self.cache.store(with_settled(self.cache.expanded(), plan.settled, self.writes.applied))
        await self.execute(plan)
        return plan

    async def execute(self, plan: JobPlan) -> None:
        written: list[Object] = []
        address = admin_address(self.cache.observed.objects, self.obj)
        planned_for = self.obj["metadata"].get("generation")
        self._store_job(await self._context.executor.execute(self.obj, plan, self.writes, address, written.append))
        if self.obj["metadata"].get("generation") != planned_for:
            self._edited()  # the watch will report this edit as a version that is known already
        self.cache.store_written(plan, written)

    # ---- failures

    async def report_failure(self, error: Exception) -> None:
        """Logs and counts a failed reconcile, and writes it into the job's conditions if that is possible."""
        reason = reasons.APPLY_FAILED if isinstance(error, ApiError) else type(error).__name__
        self._context.metrics.failed("FederatedJob", reason)
        message = str(error) if isinstance(error, ApiError) else type(error).__name__
        logs.warning("reconcile failed", job=self.obj["metadata"]["name"], error=message)
        if isinstance(error, RefusedWrite):
            message = error.message
        elif isinstance(error, ApiError) and error.status in (0, 404, 409):
            return  # the API server cannot be reached, or the job is gone
        generation = self.obj["metadata"]["generation"]
        refused = isinstance(error, RefusedWrite)
        actions = failure_actions(read_status(self.obj), generation, reason, message, refused=refused, now=time.time())
        with contextlib.suppress(ApiError, AccessError):
            await self.execute(JobPlan(tuple(actions)))
