"""Silos with administrators and few devices. Their agents and schedulers are simulated, and report as those of every
release do."""

import json
import random
from dataclasses import dataclass, field

from umbel_operator.api import names
from umbel_operator.api.conditions import timestamp
from umbel_operator.hub.observed import ServerInstructions
from umbel_operator.kube import Object

from .api import Server as Api
from .cluster import REQUEST, Cluster
from .virtual import Clock

GPU = "nvidia.com/gpu"
LEAVING_SECONDS = 4  # a stopped pod keeps its device this long


@dataclass
class Site:
    """``room``: how many clients fit. ``kind``: what limits them: `GPU`, "memory", or "maxClients". ``unapproved`` and
    ``denied``: names of jobs. ``broken``: names of jobs whose clients never start. ``agent``: "Silent" or "Unreachable"
    while it cannot report, or cannot see its cluster. ``queue``: the backend, "kubernetes" or "slurm", if the site
    admits clients in the order of their arrival."""

    room: int = 1
    kind: str = GPU
    unapproved: set[str] = field(default_factory=set)
    denied: set[str] = field(default_factory=set)
    broken: set[str] = field(default_factory=set)
    agent: str = ""
    pods: dict[str, float] = field(default_factory=dict)  # by the job's name: until when its pod has its room
    queue: str = ""
    waiting: list[str] = field(default_factory=list)  # the names of the jobs in the queue


class Sites(Cluster):
    """The hub's cluster, with these silos in place of its simple ones."""

    def __init__(self, api: Api, sites: dict[str, Site], chance: random.Random) -> None:
        super().__init__(api, tuple(sites))
        self.sites = sites
        self._chance = chance

    def _agent(self, silo: str) -> None:
        site, namespace, now = self.sites[silo], names.silo_namespace(silo), Clock.time()
        if site.agent == "Silent":
            return
        self._beat(namespace, site)
        clients = [client for client in self.api.all("FederatedClient") if client["metadata"]["namespace"] == namespace]
        wanted = {client["spec"]["job"]["name"] for client in clients if self._is_to_run(client, site)}
        for job, until in list(site.pods.items()):
            if job in wanted:
                site.pods[job] = now + LEAVING_SECONDS
            elif until <= now:
                del site.pods[job]
        site.waiting = [job for job in site.waiting if job in wanted]
        self._chance.shuffle(clients)  # a scheduler knows nothing of the jobs' order
        for client in clients:
            if self._chance.random() < 0.7 and client.get("status") != (status := self._report(client, site)):
                self.api.put({**client, "status": status})

    def _beat(self, namespace: str, site: Site) -> None:
        lease, now = self.api.objects.get(("Lease", namespace, names.AGENT)), Clock.time()
        if lease is None or now - lease["beat"] >= 10:
            said = {"version": "0.11.0"} | ({"maxClients": site.room} if site.kind == "maxClients" else {})
            said |= {"backend": site.queue} if site.queue else {}
            meta = {"name": names.AGENT, "namespace": namespace, "labels": {names.COMPONENT: "agent"}}
            meta["annotations"] = {names.AGENT_REPORT: json.dumps(said)}
            self.api.put({"kind": "Lease", "metadata": meta, "spec": {"renewTime": timestamp(now)}, "beat": now})

    @staticmethod
    def _is_to_run(client: Object, site: Site) -> bool:
        spec = client["spec"]
        able = spec["desiredState"] == "Running" and spec.get("certificate") and spec.get("server")
        return bool(able) and spec["job"]["name"] not in site.unapproved | site.denied

    def _report(self, client: Object, site: Site) -> Object:
        job = client["spec"]["job"]["name"]
        if job in site.unapproved | site.denied:
            answer = {"status": "False", "reason": "Denied" if job in site.denied else "ApprovalPending"}
            return {"conditions": [{"type": "Accepted", **answer}, {"type": "Ready", **answer}]}
        reason, message = self._start(client, site)
        ready = {"type": "Ready", "status": str(reason == "Running"), "reason": reason, "message": message}
        if site.agent == "Unreachable":
            ready = {"type": "Ready", "status": "Unknown", "reason": "SiloUnreachable"}
        accepted = {"type": "Accepted", "status": "True", "reason": "PolicyAllows"}
        return {"certificateRequest": REQUEST, "conditions": [accepted, ready]}

    def _start(self, client: Object, site: Site) -> tuple[str, str]:
        job, desired = client["spec"]["job"]["name"], client["spec"]["desiredState"]
        if not self._is_to_run(client, site):
            return "WaitingForCertificate" if desired == "Running" else desired, ""
        if job in site.pods:
            return "ImagePullBackOff" if job in site.broken else "Running", ""
        if site.queue:
            if job not in site.waiting:
                site.waiting.append(job)
            if len(site.pods) >= site.room or site.waiting[0] != job:
                return "Queued", ""
            site.waiting.remove(job)
        if len(site.pods) < site.room:
            site.pods[job] = Clock.time() + LEAVING_SECONDS
            return "Pending", ""
        if site.kind == "maxClients":
            return "WaitingForTurn", ""
        return "Unschedulable", f"the pod cannot be scheduled on any of the silo's nodes: not enough {site.kind}"

    def _training_silos(self, uid: str, told: ServerInstructions | None) -> list[str]:
        """A client connects as soon as it has its room, and the server waits for none beyond its quorum."""
        job = next((job for job in self.api.all("FederatedJob") if job["metadata"]["uid"] == uid), None)
        name = job["metadata"]["name"] if job else ""
        able = super()._training_silos(uid, told)
        return [silo for silo in able if name in self.sites[silo].pods and name not in self.sites[silo].broken]
