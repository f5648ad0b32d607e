"""Pausing and waking an idle client, on every backend."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from unit.operator.agent.bench import FINAL, Machine, Queue
from unit.operator.agent.silo import RUNNING, UNASKED, World, client, ended, pod, site_file

from umbel.client.reporting import ending, sent_rounds
from umbel_operator.agent.backends.process.launcher import ProcessState
from umbel_operator.agent.backends.process.process_client import SignalProcess
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.decisions.lifecycle import rounds_so_far, says_paused
from umbel_operator.agent.loop import heartbeat
from umbel_operator.agent.loop.metrics import client_state
from umbel_operator.agent.settings.site import SiteError
from umbel_operator.agent.storage import directory
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.hub.planning import agent_reports

POLICY = {"images": ["*"], "requireDigest": False, **UNASKED, "pauseAfterSeconds": 600}


class Processes(Machine):
    def pause(self) -> None:
        self.end(self.alive[0], 76)

    def clients(self) -> int:
        return len(self.alive)

    def place(self) -> None:
        """A process starts at once."""


class Slurm(Queue):
    def pause(self) -> None:
        self.become(self.active[0].id, "FAILED", exit_code=76)

    def clients(self) -> int:
        return len(self.active)

    def place(self) -> None:
        self.become(self.active[0].id, "RUNNING", started=self.now)

    def mark_paused(self) -> None:
        assert self.only.start is not None
        self.folders[self.only.folder] = replace(self.only, paused_start=self.only.start.token)


class Pods(World):
    """A cluster that deletes the pod of a Deployment without replicas."""

    def __init__(self, ca: Path, **parts: Any) -> None:
        super().__init__(ca, site_file(**parts))
        self._created = 0

    def begin(self) -> None:
        self.settle()
        self.sign(hours=100)
        self.settle()

    def settle(self) -> int:
        passes = super().settle()
        if self.pods and not self.replicas:
            self.pods = []
            passes += super().settle()
        return passes

    def pause(self) -> None:
        self.pods = [pod(self.pods[0]["metadata"]["name"], state=RUNNING, last=ended(76))]

    def clients(self) -> int:
        return self.replicas

    def place(self) -> None:
        assert self.replicas
        assert not self.pods, "a client never trains again in the pod in which it has paused"
        self._created += 1
        self.pods = [pod(f"client-{self._created}", state=RUNNING)]


Silo = Processes | Slurm | Pods


def start(kind: type[Silo], folder: Path) -> Any:
    silo = kind(folder, policy=POLICY)
    silo.change(pausing={"wake": ""})
    silo.begin()
    silo.place()
    silo.settle()
    assert silo.said("Ready") == ("True", "Running")
    return silo


@pytest.fixture(params=[Processes, Slurm, Pods])
def silo(request: pytest.FixtureRequest, tmp_path: Path) -> Silo:
    return start(request.param, tmp_path)


def pause(silo: Silo) -> str:
    silo.pause()
    silo.settle()
    assert (silo.clients(), silo.said("Ready")) == (0, ("False", "Paused"))
    return str(silo.fc["status"]["pause"])


def test_each_pause_lasts_until_the_hub_names_it_and_ends_without_a_delay(silo: Silo) -> None:
    pauses = set()
    for _ in range(8):
        identifier = pause(silo)
        pauses.add(identifier)
        silo.change(pausing={"wake": identifier})
        silo.one_pass()
        assert (silo.clients(), silo.said("Ready")) == (1, ("False", "Pending"))
        assert silo.fc["status"]["pause"] == identifier
        silo.place()
        silo.one_pass()
        assert silo.said("Ready") == ("True", "Running")
        assert not silo.fc["status"].keys() & {"pause", "failure"}
    assert len(pauses) == 8


def test_a_pause_outlasts_time_and_the_loss_of_the_agents_report(silo: Silo) -> None:
    identifier = pause(silo)
    del silo.fc["status"]["pause"]
    silo.now += 3600
    silo.settle()
    assert (silo.clients(), silo.fc["status"]["pause"]) == (0, identifier)


def test_a_paused_client_keeps_its_place_among_the_silos_clients(silo: Silo) -> None:
    pause(silo)
    assert silo.managed(client()).runs


def test_no_client_stays_paused_under_a_hub_that_does_not_wake_it(silo: Silo) -> None:
    pause(silo)
    silo.change(pausing=None)
    silo.settle()
    assert silo.clients() == 1
    assert "pause" not in silo.fc["status"]


def test_a_suspension_ends_the_pause(silo: Silo) -> None:
    pause(silo)
    silo.change(desiredState="Suspended")
    silo.settle()
    assert "pause" not in silo.fc["status"]
    silo.change(desiredState="Running")
    silo.settle()
    assert silo.clients() == 1


def test_a_client_is_not_woken_after_the_jobs_end(silo: Silo) -> None:
    silo.change(pausing={"wake": pause(silo)}, desiredState="Finished")
    silo.one_pass()
    assert (silo.clients(), silo.said("Finished")) == (0, ("False", "NoModel"))
    assert not silo.managed(client()).runs


def test_a_client_that_the_policy_refuses_by_now_is_not_woken(silo: Silo) -> None:
    silo.change(pausing={"wake": pause(silo)})
    silo.site = silo.site.model_copy(update={"policy": silo.site.policy.model_copy(update={"images": ()})})
    silo.one_pass()
    assert silo.said("Accepted") == ("False", "ImageNotAllowed")
    assert not silo.managed(client()).runs


def test_a_woken_client_reports_its_final_model(tmp_path: Path) -> None:
    machine = start(Processes, tmp_path)
    machine.change(pausing={"wake": pause(machine)})
    machine.settle()
    machine.report(FINAL)
    machine.end(machine.alive[0], 0)
    machine.settle()
    assert machine.fc["status"]["finalModel"] == {"round": 30}


def test_a_crash_after_a_pause_is_reported_as_a_crash(tmp_path: Path) -> None:
    machine = start(Processes, tmp_path)
    machine.change(pausing={"wake": pause(machine)})
    machine.one_pass()
    machine.end(machine.alive[0], 1)
    machine.one_pass()
    assert machine.said("Ready") == ("False", "CrashLoopBackOff")
    assert "pause" not in machine.fc["status"]


def test_processes_that_a_paused_client_has_left_are_killed(tmp_path: Path) -> None:
    machine = start(Processes, tmp_path)
    pause(machine)
    machine.sight = lambda start: ProcessState(leader=False, alive=True, exit=machine.exits[start.token])
    (action,) = machine.plan().actions
    assert isinstance(action, SignalProcess)
    assert action.number.name == "SIGKILL"


def test_a_pause_is_known_after_slurm_has_forgotten_the_job(tmp_path: Path) -> None:
    slurm = start(Slurm, tmp_path)
    slurm.mark_paused()
    slurm.jobs = []
    slurm.now += 3600
    slurm.settle()
    assert (slurm.clients(), slurm.said("Ready")) == (0, ("False", "Paused"))
    slurm.change(pausing={"wake": slurm.fc["status"]["pause"]})
    slurm.settle()
    assert (slurm.clients(), slurm.said("Ready")) == (1, ("False", "Queued")), "the mark is of the earlier start"
    assert "pause" in slurm.fc["status"]


def test_the_next_slurm_job_waits_until_all_ranks_of_the_paused_one_have_exited(tmp_path: Path) -> None:
    slurm = start(Slurm, tmp_path)
    slurm.stubborn = True
    slurm.mark_paused()
    slurm.one_pass()
    slurm.change(pausing={"wake": slurm.fc["status"]["pause"]})
    for _ in range(2):
        slurm.one_pass()
        assert [job.id for job in slurm.active] == ["1"]
    slurm.pause()
    slurm.one_pass()
    assert [job.id for job in slurm.active] == ["2"]


def test_a_wake_up_that_overtakes_the_pods_deletion_still_gets_a_new_pod(tmp_path: Path) -> None:
    pods = start(Pods, tmp_path)
    pods.pause()
    pods.one_pass()
    pods.change(pausing={"wake": pods.fc["status"]["pause"]})
    pods.one_pass()
    assert pods.replicas == 0
    pods.pods[0]["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    for _ in range(2):
        pods.one_pass()
        assert (pods.replicas, pods.said("Ready")) == (1, ("False", "Pending"))


def test_a_pod_stays_paused_if_its_waiting_container_is_killed(tmp_path: Path) -> None:
    pods = start(Pods, tmp_path)
    pods.pods = [pod(state=RUNNING, last=ended(137, '{"paused": true}'))]
    pods.settle()
    assert (pods.replicas, pods.said("Ready")) == (0, ("False", "Paused"))


def test_an_evicted_pod_that_has_paused_does_not_stop_its_successor(tmp_path: Path) -> None:
    pods = start(Pods, tmp_path)
    evicted = pod("evicted", state={"terminated": ended(75)}, last=ended(76))
    evicted["status"]["phase"] = "Failed"
    pods.pods.append(evicted)
    pods.settle()
    assert (pods.replicas, pods.said("Ready")) == (1, ("True", "Running"))


def test_the_agent_reads_the_marks_that_a_pausing_client_leaves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ending, "MARK", tmp_path / "mark")
    monkeypatch.setattr(ending, "MESSAGE", tmp_path / "message")
    state = StateDirectory(tmp_path)
    owner = Owner.of(client())
    folder = state.folder(owner)
    folder.parent.mkdir()
    directory.make(folder, owner, b"key")
    sent_rounds.SentRounds(folder / directory.STATE, "job").add(1)
    ending.say_paused([ending.MARK, ending.MESSAGE, folder / directory.REPORT], folder / directory.STATE, "token-1")
    (content,) = state.all()
    assert (content.paused_start, content.report) == ("token-1", None)
    assert says_paused(ending.MESSAGE.read_text())
    assert rounds_so_far(ending.MESSAGE.read_text()) == "1", "for the audit record"

    ending.MESSAGE.write_text("")  # as in the pod's next container
    with pytest.raises(TimeoutError):
        asyncio.run(asyncio.wait_for(ending.wait_to_be_stopped(), 0.01))
    assert says_paused(ending.MESSAGE.read_text())


def test_only_the_setting_adds_the_variable_and_tells_the_hub() -> None:
    assert client_variables.of_job(client(), site_file()) == {}
    assert client_variables.of_job(client(), site_file(policy=POLICY)) == {"UMBEL_PAUSE_AFTER_SECONDS": "600.0"}
    for pauses in (False, True):
        lease = heartbeat.lease("silo", "agent", "0.11.0", "slurm", (), 0.0, pauses=pauses)
        assert ("pauses" in agent_reports.report(lease)) == pauses


def test_a_paused_client_does_not_count_as_failing() -> None:
    assert client_state(ready="False", reason="Paused", accepted="True") == "Waiting"


@pytest.mark.parametrize("value", [0, -1, "600", "10m", True, float("nan"), float("inf"), [600]])
def test_the_setting_has_to_be_a_positive_number(value: object) -> None:
    with pytest.raises(SiteError, match=r"policy\.pauseAfterSeconds") as raised:
        site_file(policy={**POLICY, "pauseAfterSeconds": value})
    assert len(str(raised.value).splitlines()) == 1
