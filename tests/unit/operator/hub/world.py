"""A hub in memory: an API server that fills in fields, silos, a server that answers, and passes over one job."""

import copy
import math
from dataclasses import replace
from typing import Any

from manifests import job_manifest, silo_entries

from umbel.status.decoder import decode_status
from umbel.status.reasons import REASONS
from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.api.digest import AppliedDigest, stored
from umbel_operator.hub.cache.trim import compressed, decompressed, trimmed
from umbel_operator.hub.observed import (
    Observed,
    Occupant,
    ReportedStatus,
    ServerAnswer,
    ServerInstructions,
    SiloState,
    TlsFiles,
    WriteFailure,
    key,
)
from umbel_operator.hub.planning import server_pod
from umbel_operator.hub.planning.plan import Apply, Delete, InstructServer, JobPlan, RecordEvent, SetStatus
from umbel_operator.hub.reconcile import reconcile
from umbel_operator.hub.round_times import RoundTimes, update_round_times
from umbel_operator.hub.settings import HubSettings

Object = dict[str, Any]

NOW = 1_800_000_000.0
UID = "0f3c2a9e-1111-2222-3333-444455556666"
SILOS = ("hospital-a", "hospital-b", "hospital-c", "hospital-d")
SETTINGS = HubSettings()


def federated_job(**spec: Any) -> Object:
    whole = {
        "app": {"client": "digits.client:app", "image": "registry.example.org/digits:1"},
        "silos": silo_entries(SILOS, "digits"),
        "rounds": {"total": 3, "updates": 3, "quorum": 3},
    }
    sections = {name: value for name, value in {**whole, **spec}.items() if value is not None}
    return job_manifest("digits", sections, namespace="default", uid=UID, generation=1)


def record(number: int, **more: Any) -> Object:
    """Returns a released round as it is in /status."""
    whole = {"round": number, "attempt": 1, "outcome": "Committed", "reason": "", "started": NOW + number}
    counts = dict.fromkeys(("declined", "timedOut", "lost"), 0) | {"rejected": {}}
    members = {"invited": 4, "full": 4, "partial": 0, **counts}
    sums = {"examples": 400, "updateNorm": 0.5, "train": {"loss": 0.25}, "evaluate": {}, "withheld": {}}
    return {**whole, "seconds": {"train": 1.5}, **members, **sums, "bytesUp": 9, "bytesDown": 8, **more}


class World:
    def __init__(self, **spec: Any) -> None:
        self.obj = federated_job(**spec)
        self.now = NOW
        self.settings = SETTINGS
        self.common_labels = {"team": "research"}  # no behavior may depend on them
        self.silos = {name: SiloState(name, datasets=("digits",), alive=True) for name in SILOS}
        self.objects: dict[Any, Object] = {}
        self.clients: dict[str, Object] = {}
        self.applied: dict[Any, AppliedDigest] = {}
        self.pod: Object | None = None
        self.pod_node_lost: float | None = None
        self.server: ReportedStatus | None = None
        self.instructions: ServerInstructions | None = None
        self.refusing: set[str] = set()
        self.answers: dict[str, str] = {}  # by silo: the reason for which it does not accept the job
        self.events: list[RecordEvent] = []
        self.balancer: str | None = None
        self.deleted: list[Delete] = []
        self.occupants: dict[Any, Occupant] = {}
        self.write_failures: dict[Any, WriteFailure] = {}
        self.config_failures = server_pod.ConfigFailures()
        self.silent_since = self.unchanged_since = 0.0
        self.times = RoundTimes()
        self.refused = False  # whether the admin port of a server that does not answer refuses connections
        self.malformed = ""  # what is wrong with the server's answer, if anything
        self.invalid = ""
        self.signs = False  # whether the hub has signed a certificate for each client
        self.serves_since = math.inf  # Unix time since when the server's container runs
        self.keeps_little = False  # whether passes see the operator's trimmed objects instead of whole ones

    # ---- what happens

    def change(self, **spec: Any) -> None:
        self.obj = {**self.obj, "spec": {**self.obj["spec"], **spec}}
        self.obj["metadata"] = {**self.obj["metadata"], "generation": self.obj["metadata"]["generation"] + 1}

    def silo(self, name: str, **facts: Any) -> None:
        self.silos[name] = replace(self.silos[name], **facts)

    def serve(self, phase: str = "Training", rounds: int = 0, epoch: int = 1, **more: Any) -> None:
        """Starts the server's container, which then answers."""
        if self.pod is None:
            return
        self.pod["status"] = {"containerStatuses": [{"name": "server", "state": {"running": {}}}]}
        self.serves_since = min(self.serves_since, self.now)
        history = [record(number) for number in range(1, rounds + 1)]
        model = {"round": rounds, "digest": "sha256:0", "path": "/state/job/model"} if rounds else {}
        said = {"reason": "", "message": "", "history": history, "metrics": {}, "model": model, "output": None}
        answer = {"uid": UID, "epoch": epoch, "phase": phase, **said, **more}
        self.server = decode_status(answer)
        self.unchanged_since = self.now
        self.times = update_round_times(self.times, self.server, self.now)

    def ends(self, code: int = 0, message: str = "", restarts: int = 0) -> None:
        """Ends the server's process."""
        assert self.pod is not None
        began = timestamp(min(self.serves_since, self.now))
        end = {"exitCode": code, "message": message, "startedAt": began, "finishedAt": timestamp(self.now)}
        self.serves_since = math.inf
        container = {"name": "server", "state": {"terminated": end}, "restartCount": restarts}
        self.pod["status"] = {"containerStatuses": [container]}
        self.config_failures = server_pod.count_config_failures(self.config_failures, self.pod)
        self.server, self.silent_since = None, self.now

    def agents(self) -> None:
        """Makes the agents of all live silos report."""
        for client in self.clients.values():
            silo = client["spec"]["silo"]
            if silo not in self.silos or not self.silos[silo].alive:
                continue
            desired = client["spec"]["desiredState"]
            accepted = {"type": "Accepted", "status": "True", "reason": "PolicyAllows"}
            ready = {"type": "Ready", "status": str(desired == "Running"), "reason": desired}
            if silo in self.refusing:
                accepted = {"type": "Accepted", "status": "False", "reason": "ImageNotAllowed"}
            if silo in self.answers:
                accepted = {"type": "Accepted", "status": "False", "reason": self.answers[silo]}
            if self.answers.get(silo) in ("DeniedEarlier", "ChangesRequested"):
                accepted |= {"reason": "Denied", "message": REASONS[self.answers[silo]].message}
            client["status"] = {"conditions": [accepted, ready]}

    # ---- passes

    def observed(self) -> Observed:
        return Observed(
            objects=self.objects,
            pod=self.pod,
            pod_node_lost=self.pod_node_lost,
            route_version="gateway.networking.k8s.io/v1",
            clients=self.clients,
            silos=self.silos,
            server=ServerAnswer(
                self.server,
                self.malformed,
                self.silent_since,
                self.unchanged_since,
                self.times,
                self.refused,
                bool(self.malformed),
            ),
            tls=TlsFiles("certificate", "key", "bundle"),
            bundle="bundle",
            certificates=dict.fromkeys(self.clients if self.signs else (), "certificate"),
            applied=self.applied,
            instructions=self.instructions,
            occupants=self.occupants,
            write_failures=self.write_failures,
            config_failures=self.config_failures.count,
            invalid=self.invalid,
        )

    def plan(self) -> JobPlan:
        before = copy.deepcopy((self.obj, self.objects, self.clients))
        observed = small(self.observed()) if self.keeps_little else self.observed()
        plan = reconcile(self.obj, observed, replace(self.settings, common_labels=self.common_labels), self.now)
        assert before == (self.obj, self.objects, self.clients), "a pass changes nothing of what it was shown"
        return plan

    def one_pass(self) -> JobPlan:
        plan = self.plan()
        for action in plan.actions:
            self.do(action)
        return plan

    def settle(self, *, agents: bool = True) -> int:
        """Makes passes until nothing is planned, and returns how many of them planned something."""
        for number in range(12):
            if agents:
                self.agents()
            if not self.one_pass().actions:
                return number
        raise AssertionError("the passes do not come to rest")

    def do(self, action: Any) -> None:
        match action:
            case Apply(obj):
                self._apply(copy.deepcopy(obj))
            case Delete("FederatedClient", _, name):
                self.deleted.append(action)
                del self.clients[name]
            case Delete("StatefulSet", namespace, name):
                self.deleted.append(action)
                del self.objects["StatefulSet", namespace, name]
            case Delete("Pod"):
                self.deleted.append(action)
                self.pod, self.server, self.pod_node_lost = _pod(), None, None
            case InstructServer(instructions):
                self.instructions = instructions
            case SetStatus(status):
                self.obj = {**self.obj, "status": copy.deepcopy(status)}
            case RecordEvent():
                self.events.append(action)

    def _apply(self, obj: Object) -> None:
        place: Object = self.objects
        index: Any = key(obj)
        if obj["kind"] == "FederatedClient":
            place, index = self.clients, obj["metadata"]["name"]
        live = place.get(index, {})
        obj["metadata"].setdefault("uid", f"uid of {obj['metadata']['name']}")
        if obj["kind"] == "FederatedClient":
            obj["metadata"]["creationTimestamp"] = live.get("metadata", {}).get(
                "creationTimestamp", timestamp(self.now)
            )
        if obj["kind"] == "Service":
            obj["spec"]["clusterIP"] = "10.96.3.4"
            obj["status"] = {"loadBalancer": {"ingress": [{"ip": self.balancer}] if self.balancer else []}}
        if "status" in live:
            obj["status"] = live["status"]
        place[index] = obj
        self.applied[key(obj)] = AppliedDigest(obj["metadata"]["annotations"][names.DIGEST], stored(obj))
        if obj["kind"] == "StatefulSet":
            if not obj["spec"]["replicas"]:
                self.pod = self.server = None
            elif self.pod is None:
                self.pod = _pod()

    # ---- what a test asks

    def kinds(self) -> list[str]:
        return sorted(kind for kind, _, _ in self.objects)

    def one(self, kind: str) -> Object:
        return self.objects[kind, "default", "digits-server"]

    @property
    def replicas(self) -> int:
        return int(self.one("StatefulSet")["spec"]["replicas"])

    @property
    def status(self) -> Object:
        return dict(self.obj["status"])

    def said(self, type_: str) -> tuple[str, str]:
        found = self.condition(type_)
        return found["status"], found["reason"]

    def condition(self, type_: str) -> Object:
        return next(entry for entry in self.status["conditions"] if entry["type"] == type_)

    def has(self, type_: str) -> bool:
        return any(entry["type"] == type_ for entry in self.status["conditions"])

    def desired(self) -> dict[str, str]:
        return {client["spec"]["silo"]: client["spec"]["desiredState"] for client in self.clients.values()}


def small(observed: Observed) -> Observed:
    """Returns the state as an operator's cache has it."""
    return replace(
        observed,
        objects={index: trimmed(obj) for index, obj in observed.objects.items()},
        clients=decompressed(compressed({name: trimmed(obj) for name, obj in observed.clients.items()})),
        pod=None if observed.pod is None else trimmed(observed.pod),
    )


def _pod() -> Object:
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "digits-server-0", "namespace": "default", "uid": "pod"},
        "spec": {},
        "status": {},
    }


def started(**spec: Any) -> World:
    """Returns a job that trains in four silos."""
    world = World(**spec)
    world.settle()
    world.serve()
    world.settle()
    return world
