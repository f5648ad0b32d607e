"""Jobs wait for their approvals and take turns. The hub's real loops run against an API server in memory, and the silos
are simulated. tests/cluster/test_turns.py has the same on real nodes."""

import asyncio
import os
import random
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import pytest
from unit.operator.hub.world import federated_job

from umbel_operator.api import names
from umbel_operator.api.conditions import find, is_true
from umbel_operator.hub.job_queue import STALL_SECONDS
from umbel_operator.kube import Object

from .api import Key, Server
from .cluster import Admin
from .operator_loops import Hub
from .sites import GPU, Site, Sites
from .stories import CLOCKED, SILOS
from .virtual import Clock, run

SEEDS = range(int(os.environ.get("UMBEL_EXAMPLES", "4")))
KINDS = (GPU, "memory", "maxClients")


class Consortium:
    """A hub with four silos. ``states``: the reasons of Progressing that each job has had."""

    def __init__(self, sites: Iterable[Site], seed: int = 0) -> None:
        self.api, self.sites = Server(), dict(zip(SILOS, sites, strict=True))
        self.cluster = Sites(self.api, self.sites, random.Random(seed))
        self.states: dict[str, list[str]] = {}
        self.api.guards.append(self._note)
        for name in ("default", "other", *map(names.silo_namespace, SILOS)):
            self.api.put({"kind": "Namespace", "metadata": {"name": name}})
        for silo in SILOS:
            self.api.put({"kind": "Silo", "metadata": {"name": silo}, "spec": {}, "status": {}})
        self.cluster.tick()
        self.hub = Hub(self.api, Admin(self.cluster))

    def _note(self, verb: str, index: Key, before: Object | None, written: Object) -> None:
        if verb == "status" and index[0] == "FederatedJob":
            state, states = find(written["status"]["conditions"], "Progressing")["reason"], self.states[index[2]]
            states += [] if states[-1:] == [state] else [state]

    def submit(self, name: str, silos: Iterable[str] = SILOS, namespace: str = "default", **spec: Any) -> None:
        entries = [{"name": silo, "dataset": "digits"} for silo in silos]
        for entry in entries:
            entry |= {"resources": {"limits": {GPU: "1"}}} if self.sites[entry["name"]].kind == GPU else {}
        made = federated_job(silos=entries, **{"activeDeadlineSeconds": 600, **spec})
        self.states[name] = []
        self.api.put({**made, "metadata": {"name": name, "namespace": namespace}})

    def job(self, name: str) -> Object:
        return next(job for job in self.api.all("FederatedJob") if job["metadata"]["name"] == name)

    def edit(self, name: str, **spec: Any) -> None:
        self.api.put({**self.job(name), "spec": {**self.job(name)["spec"], **spec}})

    def state(self, name: str) -> str:
        return self.states[name][-1] if self.states[name] else ""

    def cohorts(self, name: str) -> list[set[str]]:
        uid = self.job(name)["metadata"]["uid"]
        return next((state.cohorts for state in self.cluster.volumes.values() if state.uid == uid), [])

    def holders(self) -> set[str]:
        return {job for site in self.sites.values() for job in site.pods}

    async def restart(self) -> None:
        await self.hub.kill()
        self.hub = Hub(self.api, Admin(self.cluster))

    async def passes(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            await asyncio.sleep(1)
            self.cluster.tick()
            assert not self.hub.faults()

    async def until(self, true: Callable[[], object], seconds: float = 600) -> None:
        end = Clock.time() + seconds
        while not true():
            assert Clock.time() < end, self.states
            await self.passes(1)

    async def until_complete(self, *jobs: str, seconds: float = 600) -> list[str]:
        """Returns the jobs in the order in which they have ended."""
        await self.until(lambda: all(self.state(job) in ("Complete", "Failed") for job in jobs), seconds)
        assert all(self.state(job) == "Complete" for job in jobs), self.states
        return sorted(jobs, key=lambda job: self.job(job)["status"]["completionTime"])


def play(sites: Iterable[Site], story: Callable[[Consortium], Awaitable[None]], seed: int = 0) -> None:
    async def played() -> None:
        consortium = Consortium(sites, seed)
        try:
            await story(consortium)
        finally:
            await consortium.hub.kill()

    run(played(), *CLOCKED)


def four(**site: Any) -> list[Site]:
    return [Site(**site) for _ in SILOS]


@pytest.mark.parametrize("kind", KINDS)
def test_jobs_that_are_applied_at_once_run_one_after_the_other_with_all_their_silos(kind: str) -> None:
    async def story(hub: Consortium) -> None:
        for name, namespace in (("a", "default"), ("b", "default"), ("c", "other")):
            hub.submit(name, namespace=namespace, activeDeadlineSeconds=60)
        order = await hub.until_complete("a", "b", "c")
        assert order == ["a", "b", "c"] or kind == "memory", "which job finds the memory first is left to chance"
        assert all(hub.cohorts(job) == [set(SILOS)] * 3 for job in order)
        assert "WaitingForTurn" in hub.states[order[-1]]
        assert not [
            event for event in hub.api.all("Event") if event["type"] == "Warning" and "Silos" in event["reason"]
        ]

    play(four(kind=kind), story)


def test_jobs_run_side_by_side_where_there_is_room() -> None:
    async def story(hub: Consortium) -> None:
        for name in "ab":
            hub.submit(name, rounds={"total": 50, "quorum": 3})
        await hub.until(lambda: hub.cohorts("a") and hub.cohorts("b"), 60)

    play(four(room=2), story)


def test_a_job_that_waits_for_an_approval_holds_nothing_and_keeps_its_rank() -> None:
    async def story(hub: Consortium) -> None:
        hub.sites[SILOS[3]].unapproved.add("a")
        for name in "abc":
            hub.submit(name, activeDeadlineSeconds=60)
        await hub.until(lambda: hub.state("b") == "Training")
        assert (hub.state("a"), hub.holders()) == ("WaitingForApproval", {"b"})
        hub.sites[SILOS[3]].unapproved.clear()
        assert await hub.until_complete("a", "b", "c") == ["b", "a", "c"]
        assert hub.cohorts("a") == [set(SILOS)] * 3

    play(four(), story)


def test_a_silo_that_approves_after_the_wait_joins_the_running_job() -> None:
    async def story(hub: Consortium) -> None:
        hub.sites[SILOS[3]].unapproved.add("a")
        hub.submit("a", rounds={"total": 8, "quorum": 3}, activeDeadlineSeconds=60)
        await hub.passes(500)
        assert (hub.state("a"), hub.holders(), hub.cluster.processes) == ("WaitingForApproval", set(), {})
        hub.edit("a", approvalWaitSeconds=400)
        await hub.until(lambda: hub.cohorts("a"), 30)
        hub.sites[SILOS[3]].unapproved.clear()
        await hub.until_complete("a")
        assert (hub.cohorts("a")[0], hub.cohorts("a")[-1]) == (set(SILOS[:3]), set(SILOS))

    play(four(), story)


def test_a_job_that_trains_is_not_interrupted_by_an_older_one_or_by_a_restart() -> None:
    async def story(hub: Consortium) -> None:
        hub.submit("a", suspend=True)
        hub.submit("b", rounds={"total": 12, "quorum": 3})
        await hub.until(lambda: hub.cohorts("b"))
        hub.edit("a", suspend=False)
        await hub.passes(10)
        await hub.restart()
        assert await hub.until_complete("a", "b") == ["b", "a"]
        assert hub.states["b"][hub.states["b"].index("Training") :] == ["Training", "Complete"]

    play(four(), story)


@pytest.mark.parametrize("kind", KINDS)
def test_jobs_below_their_quorum_let_a_younger_one_pass_and_try_again(kind: str) -> None:
    async def story(hub: Consortium) -> None:
        for silo in SILOS[:2]:
            hub.sites[silo].broken |= {"a", "b"}
        for name in "abc":
            hub.submit(name, activeDeadlineSeconds=3000)
            await hub.passes(10)
        await hub.until_complete("c", seconds=3 * STALL_SECONDS)
        for silo in SILOS[:2]:
            hub.sites[silo].broken.clear()
        assert await hub.until_complete("a", "b") == ["a", "b"]

    play(four(kind=kind), story)


def progress_message(hub: Consortium, job: str) -> str:
    return find(hub.job(job)["status"]["conditions"], "Progressing")["message"]


def suspend_silos(hub: Consortium, *silos: str) -> None:
    """Suspends these silos, and resumes all others."""
    for silo in hub.api.all("Silo"):
        hub.api.put({**silo, "spec": {"suspend": silo["metadata"]["name"] in silos}})


@pytest.mark.parametrize("site", [*({"kind": kind} for kind in KINDS), {"queue": "kubernetes"}], ids=str)
def test_a_job_without_a_quorum_yields_only_while_other_jobs_need_its_room(site: dict[str, str]) -> None:
    async def story(hub: Consortium) -> None:
        for silo in SILOS[:2]:
            hub.sites[silo].denied.add("a")
        hub.submit("a")
        await hub.passes(20)
        assert hub.states["a"] == ["Starting", "WaitingForSilos"]
        for name in "bc":
            hub.submit(name)
        await hub.until(lambda: hub.state("a") == "WaitingForTurn", seconds=30)
        assert progress_message(hub, "a") == "too many silos have denied the job: it needs 3, and has 2 left"
        await hub.until_complete("b", "c", seconds=STALL_SECONDS / 2)
        assert hub.cohorts("b") == hub.cohorts("c") == [set(SILOS)] * 3
        await hub.until(lambda: hub.state("a") == "WaitingForSilos", seconds=30)
        assert hub.job("a")["status"]["startTime"], "so its deadline runs; the simulated server does not enforce it"

    play(four(**site), story)


@pytest.mark.parametrize("kind", KINDS)
def test_a_job_without_a_quorum_stays_admitted_while_there_is_room(kind: str) -> None:
    async def story(hub: Consortium) -> None:
        for silo in SILOS[:2]:
            hub.sites[silo].denied.add("a")
        hub.submit("a")
        await hub.passes(20)
        for name in "bc":
            hub.submit(name)
        await hub.until_complete("b", "c")
        assert hub.states["a"] == ["Starting", "WaitingForSilos"], "so its deadline runs"

    play(four(kind=kind, room=8), story)


def test_a_job_without_a_quorum_names_the_missing_silos_and_trains_once_they_return() -> None:
    async def story(hub: Consortium) -> None:
        suspend_silos(hub, SILOS[0])
        hub.sites[SILOS[1]].unapproved.add("a")
        hub.submit("a", approvalWaitSeconds=0)
        await hub.passes(20)
        hub.submit("b", SILOS[1:])
        await hub.until(lambda: hub.state("a") == "WaitingForTurn", seconds=30)
        message = progress_message(hub, "a")
        assert f"{SILOS[0]} (SiloSuspended)" in message
        assert f"{SILOS[1]} (ApprovalPending)" in message
        await hub.until(lambda: hub.state("b") == "Training", seconds=60)
        await hub.restart()
        suspend_silos(hub)
        assert await hub.until_complete("a", "b") == ["b", "a"]

    play(four(), story)


def test_a_begun_job_keeps_its_server_and_its_slurm_job_while_a_member_is_briefly_lost() -> None:
    async def story(hub: Consortium) -> None:
        hub.submit("a", SILOS[:3], rounds={"total": 1000, "quorum": 3}, activeDeadlineSeconds=86_400)
        await hub.until(lambda: hub.cohorts("a"))
        on_slurm = hub.sites[SILOS[2]]
        on_slurm.room = 0
        on_slurm.pods.clear()
        hub.submit("b", [*SILOS[:2], SILOS[3]])
        await hub.passes(30)
        hub.sites[SILOS[0]].denied.add("a")
        await hub.passes(60)
        assert "WaitingForTurn" not in hub.states["a"]
        assert on_slurm.waiting == ["a"]
        await hub.until_complete("b")  # a lasting loss does cost the turn

    play([*four(kind="maxClients")[:2], Site(kind="memory", queue="slurm"), Site()], story)


@pytest.mark.parametrize("trouble", ["Silent", "Unreachable", "approval", "restart", "default device"])
def test_a_job_does_not_start_without_a_busy_silo_whatever_happens_while_it_waits(trouble: str) -> None:
    async def story(hub: Consortium) -> None:
        busy = hub.sites[SILOS[3]]
        busy.kind = "memory" if trouble == "default device" else GPU  # so that the first job does not name the GPU
        hub.submit("a", rounds={"total": 1000, "quorum": 3})
        busy.kind = GPU
        await hub.until(lambda: hub.cohorts("a"))
        hub.submit("b")
        await hub.passes(20)
        busy.agent = trouble
        busy.unapproved = {"b"} if trouble == "approval" else set()
        await hub.passes(150)
        busy.agent, busy.unapproved = "", set()
        await hub.passes(5)
        hub.edit("a", suspend=True)
        if trouble == "restart":
            await hub.passes(1)
            await hub.restart()
        await hub.until_complete("b")
        assert hub.cohorts("b") == [set(SILOS)] * 3

    play([*four(room=9)[:3], Site()], story)


def test_jobs_that_find_a_silo_full_of_other_workloads_end_without_it() -> None:
    async def story(hub: Consortium) -> None:
        for name in "abc":
            hub.submit(name)
        await hub.until_complete("a", "b", "c", seconds=900)
        assert all(hub.cohorts(job) == [set(SILOS[:3])] * 3 for job in "abc")

    play([*four(room=9)[:3], Site(room=0)], story)


async def train_a_with_b_queued(hub: Consortium) -> None:
    """Starts two jobs that each need all of the first three silos."""
    hub.submit("a", SILOS[:3], rounds={"total": 12, "quorum": 3}, activeDeadlineSeconds=86_400)
    await hub.until(lambda: hub.cohorts("a"))
    hub.submit("b", SILOS[:3], activeDeadlineSeconds=86_400)
    await hub.until(lambda: all(hub.sites[silo].waiting == ["b"] for silo in SILOS[:3]))


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("kind", [GPU, "memory"])
def test_the_younger_job_yields_after_a_kueue_preemption(kind: str, restarts: bool) -> None:
    async def story(hub: Consortium) -> None:
        await train_a_with_b_queued(hub)
        del hub.sites[SILOS[0]].pods["a"]  # its next pod is queued behind that of b
        await hub.until(lambda: "b" in hub.sites[SILOS[0]].pods)
        if restarts:
            await hub.passes(10)
            await hub.restart()
        assert await hub.until_complete("a", "b") == ["a", "b"]
        assert "WaitingForTurn" not in hub.states["a"]
        assert hub.states["b"].count("WaitingForTurn") == 1

    play(four(kind=kind, queue="kubernetes"), story)


def test_jobs_that_wait_for_each_other_on_slurm_keep_their_places() -> None:
    async def story(hub: Consortium) -> None:
        await train_a_with_b_queued(hub)
        del hub.sites[SILOS[0]].pods["a"]
        await hub.passes(STALL_SECONDS + 60)
        assert [hub.sites[silo].waiting for silo in SILOS[:3]] == [["a"], ["b"], ["b"]]
        assert "WaitingForTurn" not in hub.states["a"] + hub.states["b"]

    play(four(queue="slurm"), story)


def test_a_job_that_yields_keeps_its_place_in_a_slurm_queue() -> None:
    async def story(hub: Consortium) -> None:
        await train_a_with_b_queued(hub)
        on_slurm = hub.sites[SILOS[2]]
        del hub.sites[SILOS[0]].pods["a"]
        await hub.until(lambda: hub.state("b") == "WaitingForTurn")
        while hub.state("b") == "WaitingForTurn":
            assert on_slurm.waiting == ["b"]
            await hub.passes(1)
        await hub.until_complete("a", "b")

    play([Site(queue="kubernetes"), Site(queue="kubernetes"), Site(queue="slurm"), Site()], story)


def test_jobs_that_are_queued_behind_other_workloads_keep_their_places() -> None:
    async def story(hub: Consortium) -> None:
        await train_a_with_b_queued(hub)
        full = hub.sites[SILOS[0]]
        full.room = 0
        del full.pods["a"]
        await hub.passes(STALL_SECONDS + 60)
        assert full.waiting == ["b", "a"]
        assert "WaitingForTurn" not in hub.states["a"] + hub.states["b"]

    play(four(queue="kubernetes"), story)


def test_a_job_whose_server_gets_no_address_holds_up_no_other() -> None:
    async def story(hub: Consortium) -> None:
        hub.submit("a", server={"expose": {"type": "NodePort"}})
        hub.submit("b")
        await hub.until_complete("b", seconds=300)
        assert hub.state("a") == "WaitingForEndpoint"

    play(four(), story)


@pytest.mark.parametrize("seed", SEEDS)
def test_every_approved_job_ends_complete_in_any_order_of_events(seed: int) -> None:
    chance = random.Random(seed)
    jobs = [f"job-{number}" for number in range(chance.randint(2, 4))]
    listed = {job: chance.sample(SILOS, chance.choice([3, 4, 4])) for job in jobs}
    sites = [Site(chance.choice([1, 1, 2]), chance.choice(KINDS)) for _ in SILOS]
    for site in sites:
        site.unapproved = {job for job in jobs if chance.random() < 0.2}

    async def story(hub: Consortium) -> None:
        events: list[tuple[Any, ...]] = [("submit", job) for job in jobs] + [("restart",)] * chance.randint(0, 2)
        events += [("approve", site, job) for site in sites for job in sorted(site.unapproved)]
        events += [("pause", job) for job in jobs if chance.random() < 0.2]
        chance.shuffle(events)
        for event in events:
            match event:
                case ("submit", job):
                    hub.submit(job, listed[job], chance.choice(["default", "other"]))
                case ("approve", site, job):
                    site.unapproved.discard(job)
                case ("restart",):
                    await hub.restart()
                case ("pause", job) if job in hub.states:
                    hub.edit(job, suspend=True)
                    await hub.passes(chance.choice([1, 10]))
                    hub.edit(job, suspend=False)
            await hub.passes(chance.choice([0, 0, 1, 3, 20]))
        await hub.until_complete(*jobs)
        for job in jobs:
            assert hub.cohorts(job)[0] == set(listed[job]), f"{job} has started without a silo"
            assert not is_true(hub.job(job)["status"]["conditions"], "SilosMissing")

    play(sites, story, seed)
