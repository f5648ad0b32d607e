"""The observed state of one FederatedJob: all that a reconcile depends on, besides the job itself and the time."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from umbel.status.server import ReleasedRound, ServerStatus
from umbel_operator.api.digest import AppliedDigest
from umbel_operator.api.placement import Placement
from umbel_operator.hub.job_queue import JobQueue
from umbel_operator.hub.round_times import RoundTimes

Object = Mapping[str, Any]
Key = tuple[str, str, str]  # kind, namespace, name
Timeouts = Mapping[str, float | None]  # by their keys in the server's `PUT /spec`; None: not set
ReportedStatus = ServerStatus[ReleasedRound]

_NO_STATUS: ReportedStatus = ServerStatus(phase="")


def key(obj: Object) -> Key:
    return obj["kind"], obj["metadata"].get("namespace", ""), obj["metadata"]["name"]


@dataclass(frozen=True, slots=True)
class SiloState:
    """A Silo as the hub knows it.

    Attributes:
        alive: Whether the silo's agent is reporting, or None if it has never reported.
    """

    name: str
    labels: Mapping[str, str] = field(default_factory=dict)
    suspended: bool = False
    allowed_namespaces: tuple[str, ...] = ()  # empty: all namespaces
    datasets: tuple[str, ...] | None = None  # None: not reported yet
    alive: bool | None = None
    invited: bool = False  # whether its agent joins by an invitation
    version: str = ""  # of its agent, if that has reported it
    has_pods: bool = True  # whether its clients run in Kubernetes
    uses_slurm: bool = False
    max_clients: int | None = None  # how many clients it runs at once, if its site file limits that
    pauses: bool = False  # whether its site file lets idle clients pause

    def admits(self, namespace: str) -> bool:
        return not self.allowed_namespaces or namespace in self.allowed_namespaces


@dataclass(frozen=True, slots=True)
class ServerAnswer:
    """The last answer of the server's ``/status``; or the error, and since when the server has not answered."""

    status: ReportedStatus | None = None
    error: str = ""
    silent_since: float = 0.0  # Unix time
    unchanged_since: float = 0.0  # Unix time since when it gives this same answer
    times: RoundTimes = field(default_factory=RoundTimes)
    refused: bool = False  # whether the error is a refused connection
    malformed: bool = False  # whether the error says what is wrong with the server's answer

    @property
    def reported(self) -> ReportedStatus:
        """The status, whose fields are all empty if the server does not answer."""
        return self.status or _NO_STATUS


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The certificate, key and bundle of CAs that belong in the server's Secret."""

    certificate: str
    key: str
    bundle: str


@dataclass(frozen=True, slots=True)
class WriteFailure:
    """A failure to write or delete a silo's FederatedClient.

    Attributes:
        message: The API server's message.
        tries: How often the request has failed.
        until: The Unix time of the next try.
        refusal: The whole message if the API server has refused the request, and "" after any other failure.
    """

    message: str
    tries: int
    until: float
    refusal: str = ""


@dataclass(frozen=True, slots=True)
class Occupant:
    """An object that has a name which the job needs, but lacks the job's label.

    Attributes:
        owner: "Job" if the object may be overwritten: it is this job's own object without its label, or was left by an
            earlier job. "Garbage" if its owner is an earlier job of this name, so that Kubernetes' garbage collector
            should delete it. "Terminating" if it is about to be deleted. "Foreign" if somebody else owns it; such an
            object is never written to.
    """

    owner: Literal["Job", "Garbage", "Terminating", "Foreign"]
    uid: str

    @property
    def is_leaving(self) -> bool:
        return self.owner in ("Garbage", "Terminating")


@dataclass(frozen=True, slots=True)
class RetainedVolume:
    """The result of looking for the model volume of a deleted job.

    Attributes:
        claim: The metadata of the volume's claim, or None if there is no such volume.
        used_by: The kind and name of what is left of the job's server, or "" once the server is gone.
    """

    claim: Object | None = None
    used_by: str = ""


@dataclass(frozen=True, slots=True)
class Observed:
    """A snapshot of everything that a job's reconcile decides on. All mappings with a `Key` are by kind, namespace and
    name."""

    objects: Mapping[Key, Object] = field(default_factory=dict)  # the job's labelled objects in its namespace
    pod: Object | None = None
    pod_node_lost: float | None = None  # Unix time since when the pod's node does not answer
    last_eviction: str = ""  # why the server's last pod was evicted, until the next one runs
    gateway: Object | None = None
    route_version: str = ""  # the version of TLSRoute that the API server has; "": none, or no Gateway is used
    clients: Mapping[str, Object] = field(default_factory=dict)  # the job's FederatedClients, by name
    silos: Mapping[str, SiloState] = field(default_factory=dict)
    server: ServerAnswer = ServerAnswer()
    tls: TlsFiles | None = None
    bundle: str = ""
    # The certificate that each FederatedClient is to have, by the client's name.
    certificates: Mapping[str, str] = field(default_factory=dict)
    request_faults: Mapping[str, str] = field(default_factory=dict)  # why certificate requests were refused, by client
    addresses: tuple[str, ...] = ()  # the addresses of the hub's nodes, the preferred one first
    applied: Mapping[Key, AppliedDigest] = field(default_factory=dict)  # what this process has applied
    instructions: ServerInstructions | None = None  # what this process has told the server
    occupants: Mapping[Key, Occupant] = field(default_factory=dict)  # objects that already have a name the job needs
    write_failures: Mapping[Key, WriteFailure] = field(default_factory=dict)  # failed writes of FederatedClients
    config_failures: int = 0  # how often in a row the server has exited with status 2
    pod_refused: str = ""  # why the API server refuses the server's pod
    scaled_down: bool = False  # whether somebody else has scaled the server's StatefulSet to zero
    invalid: str = ""  # what the API server rejects about an object that the server needs
    earlier_job: Object | None = None  # the job of spec.continueFrom, until the status has recorded it
    earlier_volume: bool = False  # whether its model volume exists
    retained: RetainedVolume = RetainedVolume()  # its volume, if that job is deleted and not recorded yet
    placement: Placement = field(default_factory=Placement)  # of the server's pod
    queue: JobQueue = field(default_factory=JobQueue)  # the turns of all jobs


def with_written(seen: Observed, written: Iterable[Object]) -> Observed:
    """Returns ``seen`` with the objects that were written since, as the API server returned them."""
    objects = dict(seen.objects)
    clients = dict(seen.clients)
    for live in written:
        if live["kind"] == "FederatedClient":
            clients[live["metadata"]["name"]] = live
        else:
            objects[key(live)] = live
    occupants = {index: other for index, other in seen.occupants.items() if index not in objects}
    return replace(seen, objects=objects, clients=clients, occupants=occupants)


@dataclass(frozen=True, slots=True)
class ServerInstructions:
    """The members and the current settings of a job, as the operator sends them to the job's server.

    Attributes:
        epoch: The server epoch.
        updates: rounds.updates, as resolved from the manifest.
        quorum: rounds.quorum, as resolved from the manifest.
        queued: The members whose clients wait in a scheduler's queue.
        settings: The `config` of each silo that has one, by the silo's name.
        keys: See `pinned_keys`.
        starting: The members for whose clients round 1 waits.
        requeuing: The members whose clients are between two allocations, but not in the queue itself.
        crashed: The members whose clients have failed. No round stays open while such a client is queued again.
        is_pulling: Whether a member is pulling the job's image, for which round 1 waits longer.
    """

    epoch: int
    members: frozenset[str]
    total: int
    deadline: int
    updates: int
    quorum: int
    output: str
    queued: frozenset[str] = frozenset()
    settings: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    keys: Mapping[str, str] = field(default_factory=dict)
    starting: frozenset[str] = frozenset()
    timeouts: Timeouts = field(default_factory=dict)
    requeuing: frozenset[str] = frozenset()
    crashed: frozenset[str] = frozenset()
    is_pulling: bool = False
