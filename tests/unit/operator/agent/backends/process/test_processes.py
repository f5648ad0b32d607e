"""An agent's passes over a FederatedClient whose client is a process."""

import contextlib
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from needs import linux_only
from unit.operator.agent.bench import FINAL, Crash, Machine
from unit.operator.agent.silo import client, site_file

from umbel_operator.agent.backends.local import process_table
from umbel_operator.agent.backends.process import launcher
from umbel_operator.agent.backends.process.process_client import StartProcess
from umbel_operator.agent.values.client_records import ClientStart, Owner
from umbel_operator.agent.values.federatedclient import ServerAddress


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    machine = Machine(tmp_path)
    machine.begin()
    return machine


def test_a_new_client_is_started(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    machine.settle()
    assert machine.said("Ready") == ("False", "WaitingForCertificate")
    assert not machine.alive
    machine.sign()
    machine.settle()
    assert machine.said("Ready") == ("True", "Running")
    assert len(machine.alive) == 1


def test_the_command_is_the_sites_and_the_environment_is_reduced(tmp_path: Path) -> None:
    machine = Machine(tmp_path, datasets={"named": {"path": "/srv/data"}})
    machine.one_pass()
    machine.one_pass()
    machine.sign()
    plan = machine.plan()
    (start,) = [action for action in plan.actions if isinstance(action, StartProcess)]
    assert start.command[:5] == ("/srv/venv/bin/python", "-P", "-m", "umbel", "client")
    assert "--data=/srv/data" in start.command
    assert "--path=/srv/code" in start.command
    assert "--stop-seconds=10" in start.command
    assert start.command[-3:-1] == ("--while", f"{start.folder}/token")
    assert start.command[-1] == start.start.token
    assert start.environment["PATH"] == "/bin"
    assert start.environment["A"] == "b"
    assert start.environment["OMP_NUM_THREADS"] == "1"


def test_a_client_that_ends_is_restarted_after_growing_pauses(machine: Machine) -> None:
    waited = []
    for _ in range(12):
        machine.end(machine.alive[0], 1)
        ended = machine.now
        while not machine.alive:
            machine.one_pass()
            if not machine.alive:
                assert machine.said("Ready") == ("False", "CrashLoopBackOff")
                machine.now += machine.again or 0.0
        waited.append(machine.now - ended)
    assert waited == sorted(waited)
    assert waited[0] == pytest.approx(1, abs=0.01)
    assert waited[-1] == pytest.approx(300, abs=0.01)
    machine.one_pass()
    assert machine.said("Ready") == ("False", "CrashLoopBackOff"), "it may end at once, as before"
    machine.now += 10
    machine.one_pass()
    assert machine.said("Ready") == ("True", "Running")
    machine.now += 600
    machine.end(machine.alive[0], 1)
    machine.one_pass()
    assert machine.again == pytest.approx(1, abs=0.01)


@pytest.mark.parametrize(
    ("code", "reason", "words"),
    [
        (1, "CrashLoopBackOff", "exit code 1"),
        (2, "Refused", "exit code 2"),
        (127, "CreateContainerConfigError", "the site's python cannot be run"),
        (137, "CrashLoopBackOff", "killed by SIGKILL"),
        (None, "CrashLoopBackOff", "disappeared"),
        (75, "Pending", "stopped"),
    ],
)
def test_the_reason_of_an_end_is_reported(machine: Machine, code: int | None, reason: str, words: str) -> None:
    machine.end(machine.alive[0], code)
    if code is None:
        machine.now -= 5  # nobody knows when it ended, so it counts from its start
    machine.one_pass()
    assert machine.said("Ready") == ("False", reason)
    assert words in machine.words()


def test_a_stopped_client_is_killed_after_its_grace_period(machine: Machine) -> None:
    machine.stubborn = True
    machine.change(desiredState="Suspended")
    machine.one_pass()
    machine.now += 14
    machine.one_pass()
    assert machine.alive
    machine.now += 2
    machine.one_pass()
    assert not machine.alive
    machine.settle()
    assert machine.only.start is None
    machine.change(desiredState="Running")
    machine.settle()
    assert len(machine.alive) == 1


def test_a_changed_client_is_ended_before_it_is_started_again(machine: Machine) -> None:
    (before,) = machine.alive
    machine.stubborn = True
    machine.change(server={"url": "grpcs://h:1", "name": "digits.default.umbel.internal"})
    machine.one_pass()
    assert machine.alive == [before]
    machine.stubborn = False
    machine.now += 60
    machine.settle()
    assert len(machine.alive) == 1
    assert machine.alive != [before]


def test_a_renewed_certificate_restarts_nothing(machine: Machine) -> None:
    before = list(machine.alive)
    machine.now += 17 * 3600
    machine.one_pass()
    machine.sign()
    machine.settle()
    assert machine.alive == before


def test_after_the_final_model_nothing_is_started_again(machine: Machine) -> None:
    machine.report(FINAL)
    machine.end(machine.alive[0], 0)
    machine.settle()
    assert machine.said("Finished") == ("True", "ModelKept")
    assert machine.fc["status"]["finalModel"] == {"round": 30}
    assert not machine.alive
    machine.change(desiredState="Finished")
    machine.settle()
    assert machine.said("Ready") == ("False", "Finished")


@pytest.mark.parametrize("retain", [True, False])
def test_of_a_deleted_client_only_retained_state_is_left(tmp_path: Path, retain: bool) -> None:
    machine = Machine(tmp_path, retainState=retain)
    machine.begin()
    machine.gone = True
    machine.settle()
    assert not machine.alive
    if retain:
        assert machine.only.owner.retained
        assert not machine.only.secrets
        machine.gone, machine.fc["status"] = False, {}
        machine.change(certificate=None)
        machine.begin()
        assert not machine.only.owner.retained
        assert len(machine.alive) == 1
    else:
        assert not machine.folders


def test_a_new_job_of_the_same_name_has_a_folder_of_its_own(machine: Machine) -> None:
    (before,) = machine.folders
    machine.change(job={"name": "digits", "namespace": "default", "uid": "other"}, certificate=None)
    machine.fc["status"] = {}
    machine.begin()
    after = next(folder for folder in machine.folders if folder != before)
    assert machine.folders[before].owner.retained
    assert machine.folders[after].key
    assert len(machine.alive) == 1


def test_a_client_that_the_policy_refuses_is_stopped(machine: Machine) -> None:
    machine.site = site_file(
        datasets={"named": {}}, process={"python": "/srv/venv/bin/python"}, policy={"images": ["other/*"]}
    )
    machine.settle()
    assert not machine.alive
    assert not machine.only.secrets
    assert machine.said("Ready") == ("False", "ImageNotAllowed")


EVENTS = st.lists(
    st.one_of(
        st.integers(0, 4).map(lambda steps: ("killed after", steps)),
        st.sampled_from(["pass", "hour", "crash", "vanish", "suspend", "resume", "moved"]).map(lambda w: (w, 0)),
    ),
    max_size=14,
)


@settings(max_examples=75)
@given(EVENTS)
def test_an_agent_that_dies_anywhere_never_causes_a_second_client(
    tmp_path_factory: pytest.TempPathFactory, events: list[tuple[str, int]]
) -> None:
    machine = Machine(tmp_path_factory.mktemp("ca"))
    machine.begin()
    for number, (what, steps) in enumerate(events):
        match what:
            case "killed after":
                with contextlib.suppress(Crash):
                    machine.one_pass(steps)
            case "pass":
                machine.one_pass()
            case "hour":
                machine.now += 3600
            case "crash" | "vanish" if machine.alive:
                machine.end(machine.alive[0], 1 if what == "crash" else None)
            case "suspend" | "resume":
                machine.change(desiredState="Suspended" if what == "suspend" else "Running")
            case "moved":
                machine.change(server={"url": f"grpcs://h:{number + 1}", "name": "digits.default.umbel.internal"})
        assert len(machine.alive) <= 1
        if machine.fc["status"].get("certificateRequest"):
            machine.sign()
    machine.change(desiredState="Running")
    machine.now += 600
    machine.settle()
    assert len(machine.alive) == 1
    assert machine.only.start is not None
    assert machine.alive == [machine.only.start.token]


@pytest.mark.parametrize("text", ["", "{}", "[1]", "{", '{"client": 3}', '{"token": "t"}'])
def test_an_incomplete_record_is_ignored(text: str) -> None:
    assert Owner.parse(text) is None
    assert ClientStart.parse(text) is None


def test_records_survive_a_round_trip() -> None:
    start = ClientStart(
        "t-1", 1, 5.0, ServerAddress("grpcs://h:1", "n"), "d", failures=2, last=1, stopping=None, job="7"
    )
    assert ClientStart.parse(start.text()) == start
    owner = Owner.of(client())
    assert Owner.parse(owner.text()) == owner


def test_a_process_may_have_any_name() -> None:
    line = f"17 (a) b) (c) S 1 17 16 {' '.join(['0'] * 15)} 4242 0 0"
    assert process_table.parse(line) == process_table.ProcessEntry(17, "S", 16, 4242, parent=1)
    assert process_table.parse("nonsense") is None


@linux_only
def test_a_reused_process_number_is_not_mistaken() -> None:
    me = process_table.entry(1)
    assert me is not None
    assert process_table.is_alive(me)
    other = process_table.ProcessEntry(1, "S", 1, me.start + 1)
    assert not process_table.is_alive(other)
    assert process_table.session_of(other) == []


@linux_only
def test_a_process_from_before_a_reboot_is_not_mistaken(tmp_path: Path) -> None:
    stat = Path("/proc/1/stat").read_text()
    (tmp_path / launcher.PID).write_text(f"another-boot\n{stat}")
    assert not launcher.observe(tmp_path, "token").alive
    (tmp_path / launcher.PID).write_text(f"{process_table.read_boot_id()}\n{stat}")
    assert launcher.observe(tmp_path, "token").leader


@pytest.mark.parametrize(("seconds", "reason"), [(900, "PullingImage"), (7200, "StillPending")])
def test_a_container_that_is_slow_to_start_is_reported_as_a_pull_for_two_hours(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, seconds: int, reason: str
) -> None:
    monkeypatch.setattr(machine, "sight", lambda _: launcher.ProcessState(True, True, None, starting=True))
    machine.now += seconds
    machine.one_pass()
    assert machine.said("Ready") == ("False", reason)
