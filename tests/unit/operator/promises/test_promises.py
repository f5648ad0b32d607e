"""The four promises of the control plane hold for any events in any order. The hub's real loops run against an API
server in memory. Time, silos and the other parts of the cluster are simulated. To try more examples:
`UMBEL_EXAMPLES=2000 pytest tests/unit/operator/promises`."""

from __future__ import annotations

import asyncio
import copy
import os
from typing import Any

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from unit.operator.hub.world import federated_job

from umbel.errors import CliError
from umbel_operator import names
from umbel_operator.cli.results import model, volumes
from umbel_operator.conditions import find, is_true
from umbel_operator.hub.control import controller, executor, handlers, job_loops, loop, reader
from umbel_operator.hub.silos import silo_registry
from umbel_operator.kube import Object

from .api import Key, Server
from .cluster import Admin, Cluster
from .hub import Hub
from .virtual import Clock, run

EXAMPLES = int(os.environ.get("UMBEL_EXAMPLES", "8"))
CLOCKED = (controller, executor, handlers, job_loops, loop, reader, silo_registry, model)
SILOS = ("hospital-a", "hospital-b", "hospital-c", "hospital-d")
JOBS = ("digits", "triton")
DEADLINE = 900  # every job's activeDeadlineSeconds
HUBS_OWN = ("FederatedJob", "Silo", "Event", "Lease")  # the hub may write their status, and Events


class Story:
    """A sequence of events, during which the promises are checked."""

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


NAMES, ONE_SILO = st.sampled_from(JOBS), st.just(SILOS[0])
EVENTS = st.one_of(
    st.tuples(st.just("submit"), NAMES, st.sampled_from([None, None, 0, 60])),
    st.tuples(st.just("delete"), st.just("FederatedJob"), NAMES),
    st.tuples(
        st.just("delete"),
        st.sampled_from(["Service", "ConfigMap", "StatefulSet", "ServiceAccount"]),
        NAMES.map("{}-server".format),
    ),
    st.tuples(st.just("delete"), st.just("Pod"), NAMES.map("{}-server-0".format)),
    st.tuples(st.just("complete"), NAMES),
    st.tuples(st.just("suspend"), NAMES, st.booleans()),
    st.tuples(st.just("total"), NAMES, st.integers(1, 5)),
    st.tuples(st.just("take"), NAMES, st.sampled_from(["Service", "ConfigMap", "Secret", "StatefulSet"])),
    st.tuples(st.just("ends"), NAMES, st.sampled_from([1, 2, 137])),
    st.tuples(st.sampled_from(["namespace goes", "quota", "speechless", "babbling", "newer"]), ONE_SILO),
    st.tuples(st.just("hub killed")),
    st.tuples(
        st.just("trouble"),
        st.lists(st.tuples(st.sampled_from([0, 409, 500]), st.booleans()), min_size=1, max_size=4),
    ),
)
PAUSES = st.sampled_from([0, 1, 3, 10, 40])


Events = list[tuple[tuple[Any, ...], int]]


def play(events: Events) -> Story:
    """Plays the events, each followed by a pause in seconds, and then waits until everything has ended."""
    stories = []

    async def played() -> None:
        story = Story()
        stories.append(story)
        for event, pause in events:
            await story.happens(event)
            await story.passes(pause)
        await story.ends()
        await story.check_models()
        await story.hub.kill()

    run(played(), *CLOCKED)
    return stories[0]


# Stories that Hypothesis would need very many examples to find or to shrink.
KNOWN: dict[str, Events] = {
    "names that are taken": [(("take", "digits", "Service"), 0), (("submit", "digits", None), 1)],
    "a silo without a namespace": [(("namespace goes", SILOS[0]), 3), (("submit", "digits", None), 1)],
    "a silo with a quota": [(("quota", SILOS[0]), 0), (("submit", "digits", None), 1)],
    "a silo that writes nonsense": [(("babbling", SILOS[0]), 0), (("submit", "digits", None), 1)],
    "an agent of a later version": [(("newer", SILOS[0]), 0), (("submit", "digits", None), 1)],
    "status 2 after other ends": [
        (("submit", "digits", None), 3),
        (("ends", "digits", 137), 13),
        (("ends", "digits", 137), 13),
        (("ends", "digits", 2), 1),
    ],
    "no time to live": [(("submit", "digits", 0), 1)],
    "deleted when complete": [
        (("submit", "digits", None), 1),
        (("complete", "digits"), 0),
        (("delete", "FederatedJob", "digits"), 1),
    ],
    "one after the other": [
        (("submit", "digits", None), 1),
        (("complete", "digits"), 40),
        (("delete", "FederatedJob", "digits"), 20),
        (("submit", "digits", None), 5),
        (("suspend", "digits", True), 1),
    ],
}
COMPLETE = {"names that are taken": 0}  # how many jobs of a story end Complete, if not one


@pytest.mark.parametrize("story", KNOWN)
def test_the_promises_hold_when_it_matters(story: str) -> None:
    assert len(play(KNOWN[story]).complete) == COMPLETE.get(story, 1)


@settings(max_examples=EXAMPLES, phases=set(Phase) - {Phase.shrink})  # a smaller example would take minutes to find
@given(st.lists(st.tuples(EVENTS, PAUSES), min_size=1, max_size=10))
def test_the_promises_hold_in_any_order_of_events(events: Events) -> None:
    play([(("submit", JOBS[0], None), 0), *events])


def test_virtual_time_passes_during_a_wait_of_no_length() -> None:
    async def wait() -> None:
        began = Clock.time()
        await asyncio.sleep(0)
        assert Clock.time() > began

    run(wait())
