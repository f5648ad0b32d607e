"""Stories of random events at a hub and its silos, and what has to hold after each."""

import asyncio
import copy
import os
from typing import Any

from unit.operator.hub.world import federated_job

from umbel.errors import CliError
from umbel_operator.api import names
from umbel_operator.api.conditions import find, is_true
from umbel_operator.cli.results import model, volumes
from umbel_operator.hub.control import controller, executor, handlers, job_loops, loop, reader
from umbel_operator.hub.silos import silo_registry
from umbel_operator.kube import Object

from .api import Key, Server
from .cluster import Admin, Cluster
from .operator_loops import Hub

EXAMPLES = int(os.environ.get("UMBEL_EXAMPLES", "8"))
CLOCKED = (controller, executor, handlers, job_loops, loop, reader, silo_registry, model)
SILOS = ("hospital-a", "hospital-b", "hospital-c", "hospital-d")
JOBS = ("digits", "triton")
DEADLINE = 900  # every job's activeDeadlineSeconds


class Story:
    """A sequence of events, during which the invariants are checked."""

    cluster_type = Cluster
    admin_type = Admin

    def __init__(self, api: Server | None = None) -> None:
        self.api = api or Server()
        self.cluster = self.cluster_type(self.api, SILOS)
        self.admin = self.admin_type(self.cluster)
        self.foreign: set[str] = set()  # uids
        self.complete: dict[str, Object] = {}  # jobs by uid, once their status is Complete
        self.cut_off = False  # somebody else has stopped a server
        self.api.guards.append(self._guard)
        self.api.put({"kind": "Namespace", "metadata": {"name": "default"}})
        for silo in SILOS:
            self.invite(silo)
        self.hub = Hub(self.api, self.admin)

    # ---- what is watched at every write of the hub

    def _guard(self, verb: str, index: Key, before: Object | None, written: Object) -> None:
        if before is not None and before["metadata"]["uid"] in self.foreign:
            uid = (written.get("metadata") or {}).get("uid")
            refused = verb == "create" or (verb != "delete" and uid not in (None, before["metadata"]["uid"]))
            labels = written["metadata"].get("labels")
            refused = refused or (verb == "apply" and uid is None and labels != before["metadata"].get("labels"))
            assert refused, f"{verb} of somebody else's {index}"
        if verb == "status" and index[0] == "FederatedJob" and before is not None:
            self._told(before, written["status"].get("conditions"))

    def _told(self, job: Object, conditions: list[Object] | None) -> None:
        uid = job["metadata"]["uid"]
        if is_true(conditions, "Complete"):
            self.complete.setdefault(uid, copy.deepcopy(job))
        if is_true(conditions, "Failed") and not is_true((job.get("status") or {}).get("conditions"), "Failed"):
            answers = [p for p in self.cluster.processes.values() if p.training.uid == uid and p.runs is not None]
            assert not answers, f"{find(conditions, 'Failed')} while its server answers"

    # ---- what happens

    def invite(self, silo: str) -> None:
        self.api.put({"kind": "Silo", "metadata": {"name": silo}, "spec": {}, "status": {}})
        self.api.put({"kind": "Namespace", "metadata": {"name": names.silo_namespace(silo)}})

    def job(self, name: str) -> Object | None:
        return self.api.objects.get(("FederatedJob", "default", name))

    def submit(self, name: str, ttl: int | None) -> None:
        if self.job(name) is None:
            made = federated_job(activeDeadlineSeconds=DEADLINE, ttlSecondsAfterFinished=ttl)
            made["metadata"] = {"name": name, "namespace": "default"}
            self.api.put(made)

    def edit(self, name: str, **spec: Any) -> None:
        if (found := self.job(name)) is not None:
            self.api.put({**found, "spec": {**found["spec"], **spec}})

    def take(self, name: str, kind: str) -> None:
        """Installs another application whose objects have names that the job needs."""
        index = (kind, "default", f"{name}-server{'-tls' if kind == 'Secret' else ''}")
        if index not in self.api.objects:
            meta = {"name": index[2], "namespace": "default", "labels": {names.MANAGED_BY: "Helm"}}
            body = {"kind": kind, "apiVersion": "v1", "metadata": meta, "spec": {"selector": {"app": name}}}
            self.foreign.add(self.api.put(body)["metadata"]["uid"])

    def server_ends(self, name: str, code: int) -> None:
        pod = self.api.objects.get(("Pod", "default", f"{name}-server-0"))
        process = self.cluster.processes.get(pod["metadata"]["uid"]) if pod is not None else None
        if pod is not None and process is not None and process.runs is not None:
            self.cluster.ends(pod, code)

    async def happens(self, event: tuple[Any, ...]) -> None:
        self.cut_off |= event[0] in ("ends", "suspend") or event[1:2] in (("Pod",), ("StatefulSet",))
        match event:
            case ("complete", name):
                await self.until_complete(name)
            case ("submit", name, ttl):
                self.submit(name, ttl)
            case ("delete", kind, name):
                self.api.delete_now((kind, "default", name))
            case ("suspend", name, on):
                self.edit(name, suspend=on)
            case ("total", name, total):
                self.edit(name, rounds={"total": total, "updates": 3, "quorum": 3})
            case ("take", name, kind):
                self.take(name, kind)
            case ("ends", name, code):
                self.server_ends(name, code)
            case ("namespace goes", silo):
                self.api.delete_now(("Namespace", "", names.silo_namespace(silo)))
            case ("quota", silo):
                if (found := self.api.objects.get(("Namespace", "", names.silo_namespace(silo)))) is not None:
                    self.api.put({**found, "quota": ["FederatedClient"]})
            case ("speechless", silo):
                self.cluster.speechless.add(silo)
            case ("babbling", silo):
                self.cluster.babbling.add(silo)
            case ("newer", silo):
                self.cluster.newer.add(silo)
            case ("hub killed",):
                await self.hub.kill()
                self.hub = Hub(self.api, self.admin)
            case ("trouble", answers):
                self.api.trouble += answers

    async def until_complete(self, name: str) -> None:
        """Waits until the job is Complete, when the most can be lost."""
        for _ in range(100):
            if (found := self.job(name)) is None or found["metadata"]["uid"] in self.complete:
                return
            await self.passes(1)

    async def passes(self, seconds: int) -> None:
        for _ in range(seconds):
            await asyncio.sleep(1)
            self.cluster.tick()
            assert not self.hub.faults()

    # ---- what holds in the end

    async def model_of(self, name: str, uid: str | None) -> volumes.ModelVolume | str:
        kube: Any = self.api
        try:
            found = await model.readable(kube, "default", name, uid)
        except CliError as error:
            return str(error)
        return found if found.has_final_model else "no final model"

    async def check_models(self) -> None:
        """Checks that each job that was ever Complete has its own model, and that a name finds the job that has it
        now."""
        self.api.trouble.clear()
        for uid, job in self.complete.items():
            found = await self.model_of(job["metadata"]["name"], uid)
            assert isinstance(found, volumes.ModelVolume), found
            assert found.digest == f"sha256:{uid}"
            released = [state.released for state in self.cluster.volumes.values() if state.uid == uid]
            assert released == [True] or self.cut_off, "its silos had no time to take it"
        for name in JOBS:
            live, found = self.job(name), await self.model_of(name, None)
            if live is not None and isinstance(found, volumes.ModelVolume):
                assert found.uid == live["metadata"]["uid"]

    async def ends(self) -> None:
        """Checks that every job ends unless it is suspended, and that then nothing of it runs."""
        for _ in range(2 * DEADLINE // 10):
            await self.passes(10)
            if not self.cluster.processes and not any(map(self._goes_on, JOBS)):
                return
        raise AssertionError([job.get("status") for job in self.api.all("FederatedJob")])

    def _goes_on(self, name: str) -> bool:
        live = self.job(name)
        if live is None or live["spec"].get("suspend"):
            return False
        conditions = (live.get("status") or {}).get("conditions")
        return "deletionTimestamp" in live["metadata"] or not any(
            is_true(conditions, e) for e in ("Complete", "Failed")
        )


Events = list[tuple[tuple[Any, ...], int]]
