"""The other parts of the hub's cluster: controllers, a kubelet, the jobs' servers, and the silos' agents. A `tick` does
what they would do in a second."""

import json
from collections.abc import Iterator
from dataclasses import dataclass, field

from unit.operator.hub.world import record

from umbel.status.decoder import decode_status
from umbel.wire.pki import new_request
from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.admin import Unreachable
from umbel_operator.hub.observed import ReportedStatus, ServerInstructions
from umbel_operator.kube import Object

from .api import Server as Api
from .virtual import Clock

ROUND_SECONDS, LINGER_SECONDS, RESTART_SECONDS = 5, 20, 10
QUORUM = 3
REQUEST = new_request()[0].decode()


@dataclass(slots=True)
class Training:
    """The content of a job's volume."""

    uid: str
    rounds: int = 0
    epoch: int = 0
    phase: str = "Training"
    released: bool = False  # its silos had the time to take the final model
    cohorts: list[set[str]] = field(default_factory=list)  # the silos that trained in each round


@dataclass(slots=True)
class Process:
    """A server in its pod. ``runs``: Unix time since when it runs. ``until``: Unix time until which it starts."""

    training: Training
    total: int
    runs: float | None = None
    until: float = 0.0
    told: ServerInstructions | None = None
    has_quorum: bool = False
    ends: list[Object] = field(default_factory=list)

    def status(self) -> Object:
        state = self.training
        history = [record(number) for number in range(1, state.rounds + 1)]
        model = {"round": state.rounds, "digest": f"sha256:{state.uid}", "path": "/state/job/model"} if history else {}
        said = {"reason": "", "message": "", "history": history, "metrics": {}, "model": model, "output": None}
        if state.phase == "Training" and not self.has_quorum:
            said |= {"phase": "Gathering", "reason": "QuorumNotConnected" if self.told else "WaitingForMemberList"}
            if self.told and self.told.queued | self.told.requeuing:
                said |= {"phase": "Training" if history else "Gathering", "reason": "WaitingForQueuedSilos"}
        return {"uid": state.uid, "epoch": state.epoch, "phase": state.phase, **said}


class Cluster:
    """``config_failures``: uids of jobs whose servers exit with status 2. ``speechless``: silos whose agents report
    nothing. ``babbling``: silos whose agents write nonsense. ``newer``: silos whose agents are of a later version, with
    fields, conditions and reasons that the hub does not know."""

    def __init__(self, api: Api, silos: tuple[str, ...]) -> None:
        self.api = api
        self.silos = silos
        self.volumes: dict[str, Training] = {}  # by the uid of their claim
        self.processes: dict[str, Process] = {}  # by the uid of their pod
        self.config_failures: set[str] = set()
        self.speechless: set[str] = set()
        self.babbling: set[str] = set()
        self.newer: set[str] = set()
        api.put({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "a"}, "status": {}})

    def tick(self) -> None:
        for silo in self.silos:
            self._agent(silo)
        self._collect()
        for stateful_set in self.api.all("StatefulSet"):
            self._pod_of(stateful_set)
        pods = {pod["metadata"]["uid"]: pod for pod in self.api.all("Pod")}
        for uid in self.processes.keys() - pods.keys():
            del self.processes[uid]
        for uid, pod in pods.items():
            if uid in self.processes:
                self._server(pod, self.processes[uid])

    # ---- controllers

    def _collect(self) -> None:
        """Removes garbage, and the content of namespaces that are being deleted."""
        living = {obj["metadata"]["uid"] for obj in self.api.objects.values()}
        for index, obj in list(self.api.objects.items()):
            owners = [owner["uid"] for owner in obj["metadata"].get("ownerReferences") or ()]
            if owners and not living.intersection(owners):
                self.api.delete_now(index)
        for namespace in self.api.all("Namespace"):
            if "deletionTimestamp" not in namespace["metadata"]:
                continue
            inside = [index for index in self.api.objects if index[1] == namespace["metadata"]["name"]]
            for index in inside:
                self.api.delete_now(index)
            if not inside:
                self.api.drop(("Namespace", "", namespace["metadata"]["name"]))

    def _pod_of(self, stateful_set: Object) -> None:
        meta, spec = stateful_set["metadata"], stateful_set["spec"]
        index = ("Pod", meta["namespace"], f"{meta['name']}-0")
        pod = self.api.objects.get(index)
        if not spec.get("replicas"):
            if pod is not None and pod["metadata"]["ownerReferences"][0]["uid"] == meta["uid"]:
                self.api.drop(index)
            return
        if pod is not None or "template" not in spec:
            return
        volumes = spec["template"]["spec"]["volumes"]
        (name,) = (v["persistentVolumeClaim"]["claimName"] for v in volumes if "persistentVolumeClaim" in v)
        claim = self.api.objects.get(("PersistentVolumeClaim", meta["namespace"], name))
        config = self.api.objects.get(("ConfigMap", meta["namespace"], meta["name"]))
        if claim is None or config is None:
            return
        owner = {"kind": "StatefulSet", "name": meta["name"], "uid": meta["uid"], "controller": True}
        labels = spec["template"]["metadata"]["labels"]
        pod = self.api.put(
            {
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": {"name": index[2], "namespace": index[1], "labels": labels, "ownerReferences": [owner]},
                "spec": {"nodeName": "a"},
                "status": {},
            }
        )
        training = self.volumes.setdefault(claim["metadata"]["uid"], Training(labels[names.JOB_UID]))
        total = json.loads(config["data"]["job.json"])["spec"]["rounds"]["total"]
        self.processes[pod["metadata"]["uid"]] = Process(training, total, until=Clock.time() + 2)

    # ---- a server

    def _server(self, pod: Object, process: Process) -> None:
        now, state = Clock.time(), process.training
        if process.runs is None:
            if now < process.until:
                return
            if state.uid in self.config_failures:
                self.ends(pod, 2)
                return
            process.runs, state.epoch = now, state.epoch + 1
            self._tell(pod, process)
            return
        since, cohort = now - process.runs, set(self._training_silos(state.uid, process.told))
        process.has_quorum = len(cohort) >= QUORUM
        if state.phase == "Complete":
            if since >= LINGER_SECONDS:
                state.released = True
                self.ends(pod, 0)
        elif since >= ROUND_SECONDS and process.has_quorum:
            state.cohorts.append(cohort)
            state.rounds, process.runs = state.rounds + 1, now
            if state.rounds >= (process.told.total if process.told else process.total):
                state.phase = "Complete"

    def ends(self, pod: Object, code: int) -> None:
        process = self.processes[pod["metadata"]["uid"]]
        process.runs, process.until, process.has_quorum = None, Clock.time() + RESTART_SECONDS, False
        said = {"exitCode": code, "message": "umbel: no", "finishedAt": timestamp(Clock.time())}
        process.ends.append({"terminated": said})
        self._tell(pod, process)

    def _tell(self, pod: Object, process: Process) -> None:
        ends = process.ends[-2:]
        if process.runs is not None:
            state, last, restarts = {"running": {}}, ends[-1:], len(process.ends)
        else:
            state, last, restarts = ends[-1], ends[:-1], len(process.ends) - 1
        container = {"name": "server", "state": state, "lastState": last[0] if last else {}, "restartCount": restarts}
        ready = {"type": "Ready", "status": str(process.runs is not None)}
        self.api.put({**pod, "status": {"containerStatuses": [container], "conditions": [ready]}})

    def _training_silos(self, uid: str, told: ServerInstructions | None) -> Iterator[str]:
        """Yields the silos whose clients can reach the job's server and are members."""
        for client in self.api.all("FederatedClient"):
            spec = client["spec"]
            able = spec.get("certificate") and spec.get("server") and spec["desiredState"] == "Running"
            if spec["job"]["uid"] == uid and able and told is not None and spec["silo"] in told.members:
                yield spec["silo"]

    # ---- a silo's agent

    def _agent(self, silo: str) -> None:
        namespace = names.silo_namespace(silo)
        if silo in self.speechless or ("Namespace", "", namespace) not in self.api.objects:
            return
        now = Clock.time()
        lease = self.api.objects.get(("Lease", namespace, names.AGENT))
        if lease is None or now - lease["beat"] >= 10:
            said = {"datasets": ["digits"], "version": "0.11.0"}
            if silo in self.newer:
                said |= {"version": "9.0.0", "devices": {"kind": "quantum"}}
            report = "[" * 9999 if silo in self.babbling else json.dumps(said)
            meta = {"name": names.AGENT, "namespace": namespace, "labels": {names.COMPONENT: "agent"}}
            notes = {"annotations": {names.AGENT_REPORT: report}}
            self.api.put(
                {"kind": "Lease", "metadata": {**meta, **notes}, "spec": {"renewTime": timestamp(now)}, "beat": now}
            )
        for client in self.api.all("FederatedClient"):
            if client["metadata"]["namespace"] == namespace and "status" not in client:
                conditions = [
                    {"type": "Accepted", "status": "True", "reason": "PolicyAllows"},
                    {"type": "Ready", "status": "True", "reason": "Running"},
                ]
                if silo in self.newer:
                    conditions = [{"type": "Ready", "status": "Unknown", "reason": "Entangled"}, {"type": "Verified"}]
                request = "nonsense" if silo in self.babbling else REQUEST
                self.api.put({**client, "status": {"certificateRequest": request, "conditions": conditions}})


class Admin:
    """The admin ports of all servers. The hub reaches them by the addresses of their Services."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def answering(self, address: str) -> Process | None:
        api = self._cluster.api
        for service in api.all("Service"):
            if service["spec"].get("clusterIP") != address.partition(":")[0]:
                continue
            selector = (service["spec"].get("selector") or {}).items()
            for pod in api.all("Pod"):
                process = self._cluster.processes.get(pod["metadata"]["uid"])
                if selector <= pod["metadata"]["labels"].items() and process is not None and process.runs is not None:
                    return process
        return None

    async def status(self, address: str, job: str, namespace: str) -> ReportedStatus:
        if (process := self.answering(address)) is None:
            raise Unreachable("nobody listens")
        return decode_status(process.status())

    async def send(self, address: str, job: str, namespace: str, told: ServerInstructions) -> None:
        if (process := self.answering(address)) is None:
            raise Unreachable("nobody listens")
        process.told = told
