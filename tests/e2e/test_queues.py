"""Silos on a real Slurm that runs one allocation at a time. The hub is real, and the agents are ordinary users."""

import contextlib
import json
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import pytest
from agent.silos_with_agents import slurm_site
from manifests import job_manifest
from process import harness
from slurm_center import Center, running_center
from umbel_slurm.processes import SlurmError

from . import datasets
from .backend import CODE
from .hub_with_agents import HubWithAgents, hub_without_silos
from .local import LocalRun
from .table import POLICY, Object

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.slurm]

PARTITIONS = {"alpine": "fl", "coastal": "hidden", "urban": "spare"}
SILOS = tuple(PARTITIONS)
PREEMPTED = "urban"
ROUNDS = 3
TIMEOUT = 60
IDLE_SECONDS = 2.0  # after which an allocation without a task reaches its limit
HELD = "the script is held"


def make_manifest(silos: Sequence[str] = SILOS) -> Object:
    spec = {
        "app": {"script": "with_plateau.py", "args": ["{data}", str(ROUNDS)], "sample": "sample"},
        "silos": [{"name": silo, "dataset": silo} for silo in silos],
        "rounds": {"timeoutSeconds": TIMEOUT, "quorum": len(silos), "partialUpdates": "Refuse"},
    }
    return job_manifest("in-turn", spec)


@pytest.fixture
def center(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Center]:
    with running_center(tmp_path_factory, "queues", cpus=1, tracking="linuxproc") as started:
        yield started


@pytest.fixture
def hub(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HubWithAgents]:
    with hub_without_silos(tmp_path_factory) as hub:
        yield hub


@contextlib.contextmanager
def agents(hub: HubWithAgents, center: Center, partitions: Mapping[str, str], **slurm: int) -> Iterator[None]:
    policy = {**POLICY, "scripts": ["with_plateau.py *"]}
    with contextlib.ExitStack() as stack:
        for silo, partition in partitions.items():
            backend = slurm_site(appPath=[str(CODE)], pollSeconds=1, partition=partition, **slurm)
            stack.enter_context(hub.agent(silo, backend, policy, center.user, **center.agent_environment))
        hub.silos = tuple(partitions)
        datasets.write(hub.data, hub.silos)
        hub.await_silos()
        yield


@pytest.fixture
def three_silos(hub: HubWithAgents, center: Center) -> Iterator[None]:
    with agents(hub, center, PARTITIONS):
        yield


class TimeLimits:
    """Ends idle allocations as Slurm does at their time limit. Slurm's shortest limit is a minute, and the job needs
    about twenty allocations."""

    def __init__(self, center: Center, hub: HubWithAgents) -> None:
        self._center = center
        self._hub = hub
        self._connections_before: dict[str, int] = dict.fromkeys(SILOS, 0)
        self._idle_since: dict[str, float] = {}
        self.ended: set[str] = set()

    def log(self, silo: str) -> str:
        return "".join(file.read_text() for file in (self._hub.folder / silo).glob("state/clients/*/client.log"))

    def skip_connections(self, silo: str) -> None:
        self._connections_before[silo] = self.log(silo).count(": connected,")

    def enforce(self) -> None:
        listed = self._center.run("squeue", "--all", "--noheader", "--states=RUNNING", "--format=%A %u %j")
        running = [line.split() for line in listed.splitlines() if " umbel-" in line]
        assert len(running) <= 1
        for job, user, name in running:
            assert user == "nobody"
            silo = name.split("-")[1]
            has_connected = self.log(silo).count(": connected,") > self._connections_before[silo]
            has_task = any((self._hub.folder / silo).glob("state/clients/*/state/first-task.json"))
            is_held = self.log(silo).rstrip().endswith(HELD)
            if job in self.ended or not has_connected or has_task or is_held:
                continue
            if time.monotonic() - self._idle_since.setdefault(job, time.monotonic()) > IDLE_SECONDS:
                with contextlib.suppress(SlurmError):  # the job may have ended by itself
                    self._center.run("scontrol", "update", f"JobId={job}", "TimeLimit=1")
                    self._center.run("scancel", "--signal=URG", job)
                self.ended.add(job)
                self.skip_connections(silo)


def preempt(center: Center) -> str:
    """Submits an urgent job, and returns its ID when it has taken the node."""
    urgent = center.run("sbatch", "--parsable", "--partition=hi", "--output=/dev/null", "--wrap=sleep 600")
    state = ("squeue", "--noheader", f"--jobs={urgent}", "--format=%T")
    harness.wait_for(lambda: center.run(*state) == "RUNNING", "the preemption", 120)
    return urgent


@pytest.mark.timeout(1800)
@pytest.mark.usefixtures("three_silos")
def test_silos_whose_allocations_never_overlap_train_the_model_of_a_local_run(
    hub: HubWithAgents, center: Center, tmp_path: Path
) -> None:
    with harness.processes() as processes:
        local = LocalRun(processes, tmp_path, SILOS)
        datasets.write(local.data, SILOS)
        local.start(make_manifest())
        expected = local.ending()
    assert expected.outcome == "Complete"

    hold = hub.data / PREEMPTED / "..hold-2"
    hold.touch()
    limits = TimeLimits(center, hub)
    manifest = make_manifest()
    hub.prepare(manifest)
    hub.apply(manifest)

    def run_until(condition: Callable[[], object], what: str) -> None:
        harness.wait_for(lambda: limits.enforce() or hub.true_condition("Failed") or condition(), what, 600)
        assert not hub.true_condition("Failed"), hub.story()

    original_deadline = 0.0
    for number in (1, 2, 3):
        run_until(lambda count=number: limits.log(PREEMPTED).count(HELD) == count, f"training {number} of round 2")
        original_deadline = original_deadline or time.monotonic() + TIMEOUT
        urgent = preempt(center)
        limits.skip_connections(PREEMPTED)
        if number == 3:
            run_until(lambda end=original_deadline: time.monotonic() > end, "the round's original deadline")
            run_until(lambda: "WaitingForQueuedSilos" in json.dumps(hub.job()["status"]), "the reason in the status")
            hold.unlink()
        center.run("scancel", urgent)
    run_until(lambda: hub.true_condition("Complete"), "the job's end")

    ending = hub.ending()
    assert (ending.outcome, ending.result) == ("Complete", expected.result)
    history = hub.folder / "servers" / hub.job()["status"]["model"]["volume"] / "job/history.jsonl"
    assert losses_by_round(history) == losses_by_round(local.run.path / "server/state/history.jsonl")
    assert list(losses_by_round(history)) == [1, 2, 3]
    for silo in SILOS:
        assert "JobForgotten" not in (hub.folder / silo / "agent.log").read_text()


@pytest.mark.timeout(900)
def test_an_epoch_that_never_fits_stops_using_the_allocation(hub: HubWithAgents, center: Center) -> None:
    """Slurm itself enforces this time limit."""
    with agents(hub, center, {"alpine": "fl"}, timeLimitSeconds=60, termSeconds=1):
        (hub.data / "alpine/..hold-1").touch()
        manifest = make_manifest(hub.silos)
        manifest["spec"]["privacy"] = {"minCohort": 1, "allowSmallCohort": True}
        manifest["spec"]["rounds"]["timeoutSeconds"] = 600
        hub.prepare(manifest)
        hub.apply(manifest)
        harness.wait_for(lambda: "TimeLimitTooShort" in json.dumps(hub.job()), "the agent to give up", 600)
        assert "a task does not fit into Slurm's time limit in alpine" in hub.as_author("status", hub.name)
        assert center.run("squeue", "--noheader") == ""
        log = (hub.folder / "alpine/agent.log").read_text()
        assert log.count("did not fit into the time limit of 60 s") == 1
        assert log.count("submitted a job") in (2, 3), "the first does not count if it had to wait for the server"


def losses_by_round(history: Path) -> dict[int, float]:
    records = [json.loads(line) for line in history.read_text().splitlines()]
    return {record["round"]: record["evaluate"]["loss"] for record in records if record["outcome"] == "Committed"}
