"""The cached state of one job.

A reconcile needs the job's objects, its FederatedClients, its server's pod and the server's status. Reading all of them
for every reconcile would overload the API server of a hub with thousands of jobs, and keeping them whole would fill the
operator's memory. Therefore the cache

- knows which parts are stale, so that only those are read again (`staleness`),
- keeps only those fields of an object that a reconcile looks at (`trim`),
- holds the FederatedClients compressed while the job's loop waits,
- remembers until when a reconcile of the same state would change nothing, so that the loop can skip it.
"""

from collections.abc import Iterable
from dataclasses import replace

from umbel_operator.hub.cache.staleness import ClientName, Stale, Staleness
from umbel_operator.hub.cache.trim import compressed, decompressed, resource_version, trimmed
from umbel_operator.hub.observed import Object, Observed, ServerAnswer, with_written
from umbel_operator.hub.planning.plan import Delete, JobPlan
from umbel_operator.hub.planning.server_disruptions import remember_eviction
from umbel_operator.hub.planning.server_pod import ConfigFailures, count_config_failures


class JobCache:
    """The operator's cached view of one job and its objects.

    Attributes:
        idle_until: The Unix time until which reconciling the cached state would change nothing, or None if it may
            change something now.
    """

    def __init__(self) -> None:
        self.staleness = Staleness()
        self.server = ServerAnswer()
        self.config_failures = ConfigFailures()
        self.idle_until: float | None = None
        self._last_eviction = ""
        self._observed = Observed()
        self._clients: bytes | None = None  # the compressed clients; while this is set, `_observed` has none

    @property
    def observed(self) -> Observed:
        """The cached state, without the FederatedClients while they are compressed."""
        return self._observed

    def expanded(self) -> Observed:
        """The cached state with the FederatedClients, which stay decompressed until `compress` is called."""
        if self._clients is not None:
            self._observed = replace(self._observed, clients=decompressed(self._clients))
            self._clients = None
            self.idle_until = None
        return self._observed

    def compress(self) -> None:
        if self._clients is None:
            self._clients = compressed(self._observed.clients)
            self._observed = replace(self._observed, clients={})

    def clear(self) -> None:
        """Drops the state that was read from the API server; all of it is stale then."""
        self._observed = Observed()
        self._clients = None
        self.idle_until = None
        self.staleness.reset()

    def store(self, observed: Observed) -> None:
        if observed != self._observed:
            self._observed = observed
            self.idle_until = None

    def pod_changed(self, pod: Object) -> None:
        """Takes the server's pod from the watch. An evicted pod may be replaced before it can be read."""
        self._last_eviction = remember_eviction(self._last_eviction, pod)
        self.staleness.pod_changed()

    def store_read(self, observed: Observed, stale: Stale, known: Iterable[ClientName], now: float) -> None:
        """Stores the state after its stale parts were read again.

        Args:
            known: All of the job's FederatedClients.
        """
        self.store(replace(observed, last_eviction=self._last_eviction))
        if stale.pod:
            self.config_failures = count_config_failures(self.config_failures, observed.pod)
        if any(occupant.is_leaving for occupant in observed.occupants.values()):
            self.staleness.objects_changed()
        self.staleness.mark_read(stale, now)
        for namespace, name in known if stale.clients is None else stale.clients:
            client = observed.clients.get(name)
            if client is not None:
                self.staleness.client_read((namespace, name), resource_version(client))
            else:
                self.staleness.client_missing((namespace, name))

    def store_written(self, plan: JobPlan, written: list[Object]) -> None:
        """Stores the objects that ``plan`` has written, as the API server returned them, so that they need not be
        read again."""
        for action in plan.actions:
            if isinstance(action, Delete):
                self.staleness.object_deleted(action.kind, action.namespace, action.name)
        for live in written:
            if live["kind"] == "FederatedClient":
                meta = live["metadata"]
                self.staleness.client_read((meta["namespace"], meta["name"]), resource_version(live))
        if written:
            self.store(with_written(self._observed, map(trimmed, written)))

    def store_server(self, answer: ServerAnswer) -> None:
        if answer != self.server:
            self.idle_until = None
        self.server = answer  # an equal status may have newer counts
