"""Knows which parts of a job's cached state are stale and have to be read again. Pure.

Watches report that an object changed, but not its content. Some of these reports only repeat what the operator itself
has just written. Resource versions tell them apart: an object that was read or written at some version need not be read
because a watch reports that version or an older one.
"""

from dataclasses import dataclass

from umbel_operator.hub.planning.requeue_intervals import ReadIntervals

ClientName = tuple[str, str]  # namespace and name of a FederatedClient


@dataclass(frozen=True, slots=True)
class Stale:
    """The parts of a job's cache that have to be read again.

    Attributes:
        objects: The objects in the job's namespace, and whatever the server's address depends on.
        clients: The stale FederatedClients, or None for all of them.
    """

    objects: bool
    pod: bool
    clients: frozenset[ClientName] | None

    def __bool__(self) -> bool:
        return self.objects or self.pod or self.clients is None or bool(self.clients)


class Staleness:
    """The record of which parts of a job's cache are out of date. All are at first, and after `reset`."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Marks everything as stale, because the cache was cleared or may be wrong."""
        self._objects = True
        self._pod = True
        self._all_clients = True
        self._versions: dict[ClientName, int] = {}  # the version at which each client was last read or written
        # The version that a watch has reported for each stale client. It is read at that version or a later one.
        self._stale: dict[ClientName, int] = {}
        self._objects_read = 0.0
        self._pod_read = 0.0

    # ---- reports of watches

    def client_changed(self, name: ClientName, version: int) -> bool:
        """Returns whether the client has to be read again. ``version`` is 0 if it is not known."""
        if self._all_clients:
            return True
        if version and version <= max(self._versions.get(name, 0), self._stale.get(name, 0)):
            return False
        self._stale[name] = version
        return True

    def client_deleted(self, name: ClientName) -> None:
        """Always marks the client as stale: an answer that is on its way may still contain it."""
        self._stale[name] = 0

    def pod_changed(self) -> None:
        self._pod = True

    def objects_changed(self) -> None:
        self._objects = True

    # ---- reads and writes of the operator

    def take(self, now: float, intervals: ReadIntervals) -> Stale:
        """Returns what to read now, and counts it as fresh. `mark_read` has to follow the read, or `reset` if the read
        fails. ``now`` is the time of a monotonic clock."""
        self._objects = self._objects or now - self._objects_read >= intervals.objects
        self._pod = self._pod or now - self._pod_read >= intervals.pod
        stale = Stale(self._objects, self._pod, None if self._all_clients else frozenset(self._stale))
        if self._all_clients:
            self._versions = {}  # a client that no watch has reported yet will not be in the cache
        self._objects = False
        self._pod = False
        self._all_clients = False
        self._stale = {}
        return stale

    def mark_read(self, stale: Stale, now: float) -> None:
        """Starts the intervals again. They run from the end of a read, because a read may take long."""
        if stale.objects:
            self._objects_read = now
        if stale.pod:
            self._pod_read = now

    def seconds_left(self, now: float, intervals: ReadIntervals) -> float:
        """Seconds until something becomes stale although no watch reports a change."""
        return max(0.0, min(self._objects_read + intervals.objects, self._pod_read + intervals.pod) - now)

    def client_read(self, name: ClientName, version: int) -> None:
        """Notes that the client was read, or written, at this version."""
        self._versions[name] = max(version, self._versions.get(name, 0))
        if 0 < self._stale.get(name, 0) <= version:
            del self._stale[name]

    def client_missing(self, name: ClientName) -> None:
        self._versions.pop(name, None)

    def object_deleted(self, kind: str, namespace: str, name: str) -> None:
        """Marks an object that the operator has deleted as stale. It may still be there for a while."""
        if kind == "FederatedClient":
            self._stale[namespace, name] = 0
        elif kind == "Pod":
            self._pod = True
        else:
            self._objects = True
