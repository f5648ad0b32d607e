"""Provokes each fault of a Slurm site, and checks that the job ends in the right state with a clear reason."""

import asyncio
import contextlib
import os
import signal
from pathlib import Path

import pytest
from umbel_slurm.processes import is_alive, kill, until
from umbel_slurm.site import CONTROLLER, Site

from umbel_operator.agent.backends.slurm.scheduler.base import OutcomeUnknown, Rejected, Unavailable
from umbel_operator.agent.backends.slurm.scheduler.command import KEPT, run
from umbel_operator.agent.backends.slurm.scheduler.job_status import JobPhase
from umbel_operator.agent.backends.slurm.scheduler.slurm import SlurmCommands

from .user import SlurmUser, heeding, heedless

pytestmark = pytest.mark.slurm


async def test_a_job_completes_without_inheriting_the_agents_environment(user: SlurmUser) -> None:
    id = await user.submit(["sh", "-c", "echo $UMBEL_TEST_SECRET.; pwd"], comment="umbel silo=a job=b/c")
    job, found = await user.until_phase(id, JobPhase.ENDED)
    assert (found.reason, job.exit_code, job.signal) == ("Completed", 0, 0)
    assert (job.name, job.comment) == ("umbel-test", "umbel silo=a job=b/c")
    assert job.submitted <= job.started <= job.ended  # type: ignore[operator]
    assert user.said() == f".\n{user.folder}\n"


async def test_a_jobs_environment_is_slurms_and_what_its_commands_need(user: SlurmUser) -> None:
    """The job does not run the user's login shell, which could take any amount of time."""
    id = await user.submit(["env", "-0"])
    await user.until_phase(id, JobPhase.ENDED)
    names = {entry.partition("=")[0] for entry in user.said().split("\0") if entry}
    slurms = {name for name in names if name.startswith(("SLURM", "SRUN_"))}
    assert names - slurms <= {*KEPT, "ENVIRONMENT", "HOSTNAME", "PWD", "TMPDIR", "XDG_RUNTIME_DIR"}  # of `OrdinaryUser`


async def test_the_two_sites_know_nothing_of_one_another(user: SlurmUser, large: Site) -> None:
    await user.submit(["true"])
    other = SlurmUser(large, user.folder).slurm
    assert not [job for job in await other.queue() if job.name == "umbel-only-here"]
    id = await user.submit(["true"], name="umbel-only-here")
    assert [job.id for job in await user.slurm.queue() if job.name == "umbel-only-here"] == [id]
    assert not [job for job in await other.queue() if job.name == "umbel-only-here"]


async def test_a_job_in_a_hidden_partition_is_followed_and_cancelled(user: SlurmUser) -> None:
    id = await user.submit(heeding(), site={"partition": "hidden"})
    await user.until_phase(id, JobPhase.RUNNING)
    await user.slurm.cancel(id)
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "Cancelled"


async def test_cancelled(user: SlurmUser) -> None:
    id = await user.submit(heeding())
    await user.until_said("up")
    await user.slurm.cancel(id)
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "Cancelled"
    assert "told to end" in user.said()
    await user.slurm.cancel(id)  # cancelling twice is not an error
    await user.slurm.cancel("999999")


async def test_cancelled_in_the_queue(user: SlurmUser) -> None:
    user.site.run("scontrol", "update", "NodeName=n1", "State=DRAIN", "Reason=test")
    id = await user.submit(["true"])
    await user.slurm.cancel(id)
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "Cancelled"


async def test_a_signal_alone_lets_the_client_say_how_it_ended(user: SlurmUser) -> None:
    id = await user.submit(heeding())
    await user.until_said("up")
    await user.slurm.cancel(id, "TERM")
    job, found = await user.until_phase(id, JobPhase.ENDED)
    assert (found.reason, job.exit_code) == ("Stopped", 75)


@pytest.mark.parametrize(("code", "reason"), [(1, "Failed"), (2, "Refused")])
async def test_a_client_that_ends_by_itself_says_by_its_exit_code_why(user: SlurmUser, code: int, reason: str) -> None:
    id = await user.submit(["sh", "-c", f"exit {code}"])
    job, found = await user.until_phase(id, JobPhase.ENDED)
    assert (found.reason, job.exit_code) == (reason, code)


def called(name: str, pids: list[int]) -> list[int]:
    found = []
    for pid in pids:
        with contextlib.suppress(OSError):  # it has just ended
            if Path(f"/proc/{pid}/comm").read_text() == f"{name}\n":
                found.append(pid)
    return found


async def test_a_killed_client_is_reported_as_killed(user: SlurmUser) -> None:
    id = await user.submit(heeding())
    await user.until_said("up")
    kill(called("srun", user.site.processes(id)))
    job, found = await user.until_phase(id, JobPhase.ENDED)
    assert (found.reason, job.signal) == ("Killed", signal.SIGKILL)


async def test_a_client_that_ignores_term_is_killed(user: SlurmUser) -> None:
    id = await user.submit(heedless())
    await user.until_said("up")
    here = user.site.processes(id)
    assert here
    await user.slurm.cancel(id)
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "Cancelled"
    assert "told to end" in user.said()
    assert not any(is_alive(pid) for pid in here)


async def test_preempted(user: SlurmUser) -> None:
    """TERM comes when the grace begins; the agent, not Slurm, submits again."""
    id = await user.submit(heeding(seconds=1), site={"partition": "fl"}, cpus_per_task=4)
    await user.until_said("up")
    winner = await user.submit(["true"], name="umbel-hi", site={"partition": "hi"}, cpus_per_task=4)
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "Preempted"
    assert "told to end" in user.said()
    _, found = await user.until_phase(winner, JobPhase.ENDED)
    assert found.reason == "Completed"


async def test_preempted_without_heeding(user: SlurmUser) -> None:
    id = await user.submit(heedless(), site={"partition": "spare"}, cpus_per_task=4)
    await user.until_said("up")
    await user.submit(["true"], name="umbel-hi", site={"partition": "hi"}, cpus_per_task=4)
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "Preempted"
    assert "told to end" in user.said()


async def test_requeued_by_an_administrator(user: SlurmUser) -> None:
    """The same id runs again: the agent sees one job, started once more."""
    id = await user.submit(heeding())
    await user.until_said("up")
    user.site.run("scontrol", "update", f"JobId={id}", "Requeue=1")
    user.site.run("scontrol", "requeue", id)
    await user.until(id, lambda job, found: job.restarts == 1 and found.phase is JobPhase.QUEUED)
    job, _ = await user.until_phase(id, JobPhase.RUNNING)
    await user.until_said("up", times=2)
    assert (job.id, job.restarts) == (id, 1)


async def test_a_node_fails(user: SlurmUser) -> None:
    id = await user.submit(heeding())
    await user.until_said("up")
    user.site.lose_node("n1")
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "NodeFailed"


async def test_the_time_limit(user: SlurmUser) -> None:
    id = await user.submit(heedless(), time_seconds=60, term_seconds=30)
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "TimeLimit"
    assert "told to end" in user.said()


async def test_a_drained_node_is_waited_for(user: SlurmUser) -> None:
    user.site.run("scontrol", "update", "NodeName=n1", "State=DRAIN", "Reason=disk")
    id = await user.submit(["true"])
    _, found = await user.until(id, lambda _, found: found.reason == "NodesUnavailable")
    assert (found.phase, found.hopeless) == (JobPhase.QUEUED, False)
    assert "drained" in found.message
    user.site.run("scontrol", "update", "NodeName=n1", "State=RESUME")
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "Completed"


async def test_a_partition_that_is_closed_and_a_job_that_is_held_are_waited_for(user: SlurmUser) -> None:
    user.site.run("scontrol", "update", "PartitionName=fl", "State=DOWN")
    try:
        id = await user.submit(["true"])
        _, found = await user.until(id, lambda _, found: found.reason == "PartitionDown")
        assert (found.phase, found.hopeless) == (JobPhase.QUEUED, False)
        user.site.run("scontrol", "hold", id)
        _, found = await user.until(id, lambda _, found: found.reason == "Held")
        assert (found.phase, found.hopeless) == (JobPhase.QUEUED, False)
        user.site.run("scontrol", "release", id)
        await user.until(id, lambda _, found: found.reason == "PartitionDown")
    finally:
        user.site.run("scontrol", "update", "PartitionName=fl", "State=UP")
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "Completed"


@pytest.mark.parametrize(
    ("wishes", "words"),
    [
        ({"memory_mib": 1_000_000}, "no node has as much memory"),
        ({"site": {"partition": "nowhere"}}, "no such partition"),
        ({"gpus_per_task": 1}, "no such GPUs"),
        ({"site": {"constraint": "a100"}}, "no node has the features"),
        ({"site": {"wrap": "reboot"}}, "wrap: is not a supported option"),
    ],
)
async def test_refused_at_once(user: SlurmUser, wishes: dict[str, object], words: str) -> None:
    with pytest.raises(Rejected, match=words):
        await user.submit(["true"], **wishes)


@pytest.mark.parametrize(
    ("wishes", "reason"),
    [
        ({"time_seconds": 7200}, "TimeLimitTooLong"),
        ({"tasks": 9, "nodes": 9}, "ImpossibleRequest"),
        ({"cpus_per_task": 64}, "ImpossibleRequest"),
    ],
)
async def test_accepted_and_never_started(user: SlurmUser, wishes: dict[str, int], reason: str) -> None:
    id = await user.submit(["true"], **wishes)
    _, found = await user.until(id, lambda _, found: found.reason == reason)
    assert (found.phase, found.hopeless) == (JobPhase.QUEUED, True)


async def test_the_controller_is_away(user: SlurmUser) -> None:
    """The outage is not mistaken for the end of a job, and running jobs are found again."""
    id = await user.submit(heeding())
    await user.until_said("up")
    user.site.stop_daemon(CONTROLLER)
    for call in (user.slurm.queue(), user.slurm.cancel(id), user.slurm.submit("#!/bin/sh\n", user.options())):
        with pytest.raises(Unavailable, match="is not responding"):
            await call
    user.site.start_daemon(CONTROLLER)
    _, found = await user.until_phase(id, JobPhase.RUNNING)
    assert user.said() == "up\n"
    await user.slurm.cancel(id)
    _, found = await user.until_phase(id, JobPhase.ENDED)
    assert found.reason == "Cancelled"


def shim(folder: Path, before: str) -> str:
    """A PATH on which `sbatch` is a script that hangs, after ``before``."""
    folder.mkdir()
    script = folder / "sbatch"
    script.write_text(f"#!/bin/sh\n{before}\necho $$ >{folder}/pid\nsleep 1000\n")
    script.chmod(0o755)
    return str(folder)


@pytest.mark.parametrize("arrives", [True, False])
async def test_an_sbatch_that_hangs(user: SlurmUser, tmp_path: Path, arrives: bool) -> None:
    """The job's name tells whether sbatch submitted it before hanging."""
    path = user.environment["PATH"]
    hung = shim(tmp_path / "bin", f'PATH={path} sbatch "$@"' if arrives else "")
    slurm = SlurmCommands({**user.environment, "PATH": f"{hung}:{path}"}, seconds=10)
    name = f"umbel-unsure-{arrives}"
    with pytest.raises(OutcomeUnknown, match="may exist"):
        await slurm.submit("#!/bin/sh\n", user.options(name))
    assert len([job for job in await slurm.queue() if job.name == name]) == arrives
    assert not is_alive(int((tmp_path / "bin/pid").read_text()))


async def test_an_agent_that_stops_leaves_no_command_behind(user: SlurmUser, tmp_path: Path) -> None:
    hung = shim(tmp_path / "bin", "")
    slurm = SlurmCommands({**user.environment, "PATH": f"{hung}:{user.environment['PATH']}"})
    submitting = asyncio.create_task(slurm.submit("#!/bin/sh\n", user.options()))
    pid = tmp_path / "bin/pid"
    await asyncio.to_thread(until, lambda: pid.exists() and pid.read_text().endswith("\n"), "sbatch to hang")
    submitting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await submitting
    assert not is_alive(int(pid.read_text()))


async def test_a_command_that_is_canceled_while_it_starts_is_ended_with_its_children(tmp_path: Path) -> None:
    script = f"(touch {tmp_path}/started; sleep 60; touch {tmp_path}/survived) & wait"
    running = asyncio.create_task(run(["sh", "-c", script], environment=os.environ, seconds=600))
    for _ in range(3):  # enough turns of the loop to start the process, and too few to connect its pipes
        await asyncio.sleep(0)
    until((tmp_path / "started").exists, "the command to start")  # blocks the loop
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert not (tmp_path / "survived").exists()


async def test_without_accounting_nothing_is_known_of_the_past(user: SlurmUser) -> None:
    id = await user.submit(["true"])
    assert await user.slurm.history([id]) == {}


async def test_without_slurm(user: SlurmUser, tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="squeue cannot be run; put Slurm's commands on the agent's PATH"):
        await SlurmCommands({"PATH": str(tmp_path)}).queue()
