"""The agent of a silo. It runs the clients that the hub asks for.

The agent watches the silo's FederatedClients at the hub, and what its backend runs in the silo. Each client has a
`Worker`, which is woken by both. Besides, the agent removes clients that nobody asks for any more, writes its heartbeat
into a Lease, and renews its token for the hub. The clients go on while the agent is stopped.
"""

import asyncio
import contextlib
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from umbel.common.backoff import Backoff
from umbel_operator import kube
from umbel_operator.agent.decisions.joining import JoinError, Removed
from umbel_operator.agent.decisions.open_choices import open_choices
from umbel_operator.agent.join import credentials
from umbel_operator.agent.loop import heartbeat, without_hub
from umbel_operator.agent.loop.budget_gauges import keep_budgets
from umbel_operator.agent.loop.lateness import LatenessWatch
from umbel_operator.agent.loop.metrics import STATES
from umbel_operator.agent.loop.worker import AgentContext, Worker
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.api.names import AGENT_MANAGER
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

SWEEP_SECONDS = 300.0
TRIAL_SWEEP_SECONDS = 60.0
TOKEN_POLL_SECONDS = 60.0
RENEWAL_RETRY_SECONDS = 20.0  # so that silos are back soon after a hub, however long it was unreachable
STUCK_SECONDS = 600.0


@dataclass(frozen=True, slots=True)
class AgentIdentity:
    """The names under which an agent is known at its hub.

    Attributes:
        namespace: The silo's namespace at the hub.
        holder: The name under which the agent holds its Lease.
    """

    namespace: str
    holder: str
    version: str


class Agent:
    """The agent of a silo. It keeps a worker for each FederatedClient that the hub has for the silo."""

    def __init__(
        self,
        context: AgentContext,
        identity: AgentIdentity,
        tokens: credentials.TokenSource,
        lateness: LatenessWatch | None = None,
    ) -> None:
        self._lateness = lateness
        self._context = context
        self._identity = identity
        self._tokens = tokens
        self._workers: dict[str, tuple[Worker, asyncio.Task[None]]] = {}
        self._names_at_hub: set[str] = set()
        self._tasks: list[asyncio.Task[None]] = []
        self._hub_fault = ""
        self._renew_now = asyncio.Event()  # set to renew the token although it is not due
        self._renewal_pauses = Backoff(first=1.0, longest=300.0)  # a hub that refuses is called less often
        self._listed = asyncio.Event()  # set once the hub has listed all its clients
        self._removed = False  # whether the silo was removed from the hub
        self._must_end = asyncio.Event()
        self.successor = ""  # the other agent of this silo that has taken over

    async def run(self) -> None:
        """Runs until it is cancelled, until another agent has taken over, or until the silo was removed from the hub
        and all its clients are removed."""
        logs.info("the agent is starting", silo=self._context.site.silo, version=self._identity.version)
        for choice in open_choices(self._context.site):
            logs.info(f"the site file lets the hub choose {choice.what}", name=choice.field)
        loops: list[Callable[[], Awaitable[None]]] = [
            self._watch_hub,
            self._watch_silo,
            self._remove_orphans_regularly,
            self._send_heartbeats,
            self._keep_token_renewed,
            self._watch_answers,
            self._context.approvals.write_requests,
            self._context.approvals.record_decisions,
            self._apply_policy_without_hub,
            self._show_budgets,
        ]
        if self._lateness:
            loops.append(self._show_lateness)
        if any(dataset.database for dataset in self._context.site.datasets.values()):
            loops.append(self._remove_abandoned_snapshots_regularly)
        if self._context.record:
            loops.append(self._context.record.keep_saving)
        self._tasks = [asyncio.create_task(_keep_running(loop)) for loop in loops]
        try:
            await self._must_end.wait()
            if self._removed:
                await self._leave_hub()
        finally:
            running = [*self._tasks, *(task for _, task in self._workers.values())]
            for task in running:
                task.cancel()
            await asyncio.gather(*running, return_exceptions=True)
            consequence = "the silo is no longer a member of the hub" if self._removed else "its clients keep running"
            logs.info(f"the agent has stopped; {consequence}", silo=self._context.site.silo)

    async def _leave_hub(self) -> None:
        """Stops all calls to the hub, and removes the clients."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        pauses = Backoff(first=0.1, longest=10.0)
        while True:
            with contextlib.suppress(BackendError):
                names_in_silo = set(await self._context.backend.known())
                if not names_in_silo:
                    break
                for name in names_in_silo | self._workers.keys():
                    self._update_worker(name, None)
            await asyncio.sleep(pauses.next())
        await self._tokens.leave()

    def healthy(self) -> bool:
        """Returns False if a restart of the agent may help. It does not help if the hub or the silo's API cannot be
        reached."""
        now = time.monotonic()
        has_stuck_worker = any(
            worker.reconciling_since is not None and now - worker.reconciling_since > STUCK_SECONDS
            for worker, _ in self._workers.values()
        )
        has_dead_loop = not self._must_end.is_set() and any(task.done() for task in self._tasks)
        return bool(self._tasks) and not has_stuck_worker and not has_dead_loop

    def count(self) -> None:
        """Counts the clients by their state, and puts the counts into the metrics."""
        metrics = self._context.metrics
        workers = [worker for worker, _ in self._workers.values() if not worker.gone]
        states = [worker.state for worker in workers]
        for state in STATES:
            metrics.clients.labels(state).set(states.count(state))
        # A client may learn from its server that the job has ended before the hub says so.
        metrics.show_open_jobs([w.open_job for w in workers if w.open_job is not None and w.state != "Finished"])

    async def _show_budgets(self) -> None:
        context = self._context
        await keep_budgets(context.metrics, context.site, context.privacy, context.record)

    async def _show_lateness(self) -> None:
        def list_clients() -> set[str]:
            # A Slurm job that is back in its queue is Waiting, and its count still holds.
            workers = (worker for worker, _ in self._workers.values() if not worker.gone and worker.open_job)
            return {worker.name for worker in workers if worker.state in ("Running", "Waiting")}

        assert self._lateness is not None
        await self._lateness.run(list_clients)

    # ---- reports of watches

    async def _watch_hub(self) -> None:
        """Removes orphans whenever the watch has listed everything, because events can only be missed in a gap of the
        watch."""
        async for change, obj in self._context.hub.watch(kube.FEDERATED_CLIENT, self._identity.namespace):
            if change == "SYNCED":
                self._listed.set()
                await self._remove_orphans(set(self._names_at_hub))
            elif change == "DELETED":
                self._names_at_hub.discard(obj["metadata"]["name"])
                self._update_worker(obj["metadata"]["name"], None)
            else:
                self._names_at_hub.add(obj["metadata"]["name"])
                self._update_worker(obj["metadata"]["name"], obj, listed=change == "LISTED")

    async def _apply_policy_without_hub(self) -> None:
        await without_hub.apply_policy(self._context, self._listed)
        await asyncio.Event().wait()  # the workers apply the policy from now on

    async def _watch_silo(self) -> None:
        await self._context.backend.watch(self._wake)

    async def _watch_answers(self) -> None:
        def wake() -> None:
            for worker, _ in self._workers.values():
                worker.wake()

        await self._context.approvals.read_answers(wake)

    def _wake(self, name: str) -> None:
        if name in self._workers:
            self._workers[name][0].wake()

    def _update_worker(self, name: str, obj: kube.Object | None, *, listed: bool = False) -> None:
        if name in self._workers:
            self._workers[name][0].update(obj, listed=listed)
            return
        worker = Worker(name, self._context, None)
        worker.update(obj)
        self._workers[name] = worker, asyncio.create_task(self._run_worker(worker))

    async def _run_worker(self, worker: Worker) -> None:
        await worker.run()
        del self._workers[worker.name]

    # ---- orphans

    async def _remove_orphans_regularly(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_SECONDS * random.uniform(0.8, 1.2))
            names_before = set(self._names_at_hub)
            try:
                clients = await self._context.hub.list(kube.FEDERATED_CLIENT, self._identity.namespace)
            except kube.ApiError, AccessError:
                continue  # without an answer, nothing is known to be gone
            listed = {obj["metadata"]["name"] for obj in clients}
            for name in names_before - listed:  # the watch will report these late, or never
                self._names_at_hub.discard(name)
                self._update_worker(name, None)
            await self._remove_orphans(listed)

    async def _remove_orphans(self, listed: set[str]) -> None:
        """Removes clients that have no FederatedClient.

        Args:
            listed: The names in a complete list from the hub. Clients that the watch has reported since that list are
                kept too.
        """
        self._context.approvals.keep_only(listed | self._names_at_hub)
        try:
            names_in_silo = await self._context.backend.known()
        except BackendError:
            return  # the next sweep tries again
        for name in set(names_in_silo) - listed - self._names_at_hub:
            logs.info("the hub no longer requests this client", client=name)
            self._update_worker(name, None)

    async def _remove_abandoned_snapshots_regularly(self) -> None:
        """Needs no hub, as trials do not."""
        while True:
            with contextlib.suppress(BackendError):  # the next sweep tries again
                await self._context.backend.remove_abandoned_snapshots()
            await asyncio.sleep(TRIAL_SWEEP_SECONDS)

    # ---- the silo itself

    async def _send_heartbeats(self) -> None:
        pauses = Backoff(first=1.0, longest=heartbeat.BEAT_SECONDS)
        lease_version = ""  # the Lease's resource version after this agent's last heartbeat
        identity = self._identity
        context = self._context
        while True:
            lease = heartbeat.lease(
                namespace=identity.namespace,
                holder=identity.holder,
                version=identity.version,
                backend=context.backend.name,
                datasets=context.site.datasets,
                now=time.time(),
                seen=lease_version,
                max_clients=context.site.policy.max_clients,
                pauses=context.site.policy.pause_after_seconds is not None,
            )
            try:
                stored = await context.hub.apply(lease, manager=AGENT_MANAGER)
            except (kube.ApiError, AccessError) as error:
                if lease_version and isinstance(error, kube.ApiError) and error.status == 409:
                    # Somebody else has written the Lease. Unless that was another agent, write it anew.
                    lease_version = ""
                    if await self._was_replaced():
                        return
                    continue
                self._hub_failed(error)
                await asyncio.sleep(pauses.next())
                continue
            lease_version = stored["metadata"].get("resourceVersion", "")
            self._hub_answered()
            pauses.reset()
            await asyncio.sleep(heartbeat.BEAT_SECONDS)

    async def _was_replaced(self) -> bool:
        """Finds out who has written the Lease since this agent's last heartbeat, and ends this agent if it was another
        one."""
        try:
            holder, _ = await heartbeat.read(self._context.hub, self._identity.namespace)
        except (kube.ApiError, AccessError) as error:
            self._hub_failed(error)
            return False
        if holder in ("", self._identity.holder):
            return False
        message = "another agent of this silo has taken over, so this agent is waiting; stop one of them"
        logs.error(message, silo=self._context.site.silo, name=holder)
        self.successor = holder
        self._must_end.set()
        return True

    def _hub_answered(self) -> None:
        self._renewal_pauses.reset()
        self._context.metrics.heard.set(time.time())
        if self._hub_fault:
            self._hub_fault = ""
            logs.info("the hub is reachable again")

    def _hub_failed(self, error: kube.ApiError | AccessError) -> None:
        """Logs each kind of fault once, not at every try."""
        if isinstance(error, kube.ApiError) and error.status in (0, 401, 403) and self._tokens.asks_when_refused:
            self._renew_now.set()  # a token comes with the API's address and CA, which a restore changes
        fault = f"{error.status} {error.reason}" if isinstance(error, kube.ApiError) else "no access"
        if fault == self._hub_fault:
            return
        self._hub_fault = fault
        if not isinstance(error, kube.ApiError) or not 400 <= error.status < 500:
            message = "the hub is not reachable"
        elif error.status == 401:
            message = self._tokens.refused
        else:
            message = f"the hub rejected the heartbeat: {error.message or error.reason}"
        logs.error(message, error=str(error))

    async def _keep_token_renewed(self) -> None:
        pauses = Backoff(first=5.0, longest=RENEWAL_RETRY_SECONDS)
        while True:
            try:
                wait = await self._renew_once()
            except Removed as error:
                logs.warning("the hub has removed this silo; removing its clients", error=str(error))
                self._removed = True
                self._must_end.set()
                return
            except (kube.ApiError, AccessError, JoinError) as error:
                logs.warning("failed to renew the hub token", error=str(error))
                await asyncio.sleep(pauses.next())
                continue
            pauses.reset()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait):
                    await self._renew_now.wait()

    async def _renew_once(self) -> float:
        """Renews the token if it is due, and returns the seconds until the next look. The token's file may be replaced
        at any time."""
        if self._renew_now.is_set():
            await self._tokens.renew(self._context.hub, self._identity.namespace)
            await asyncio.sleep(self._renewal_pauses.next())
            self._renew_now.clear()
        token = self._context.hub.access.token
        lifetime = credentials.life(token)
        due = credentials.renew_at(token)
        if lifetime is None or due is None:
            return TOKEN_POLL_SECONDS
        _, expires_at = lifetime
        self._context.metrics.token.set(expires_at)
        seconds_left = due - time.time()
        if seconds_left > 0:
            return min(seconds_left, TOKEN_POLL_SECONDS)
        await self._tokens.renew(self._context.hub, self._identity.namespace)
        return TOKEN_POLL_SECONDS


async def _keep_running(loop: Callable[[], Awaitable[None]]) -> None:
    """Starts ``loop`` again if it fails, so that a bug in one part of the agent stops neither it nor the others."""
    pauses = Backoff()
    while True:
        try:
            await loop()
        except BackendError as error:  # not a bug, and the backend has logged the cause
            logs.warning("a part of the agent failed and is restarting", reason=error.reason)
        except Exception:
            logs.error("a part of the agent failed and is restarting", trace=True)
        await asyncio.sleep(pauses.next())
