"""The adapter with scripts instead of Slurm's commands, for situations that a real Slurm does not produce, or not
quickly."""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

import pytest
from needs import linux_only

from umbel_operator.agent.backends.slurm.scheduler.base import OutcomeUnknown, Rejected, Unavailable
from umbel_operator.agent.backends.slurm.scheduler.options import JobOptions
from umbel_operator.agent.backends.slurm.scheduler.output import FIELD
from umbel_operator.agent.backends.slurm.scheduler.slurm import SlurmCommands

Program = Callable[[str, str], None]
PATH = os.environ["PATH"]


@pytest.fixture
def program(tmp_path: Path) -> Program:
    def write(name: str, script: str) -> None:
        path = tmp_path / name
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    return write


@pytest.fixture
def slurm(tmp_path: Path) -> SlurmCommands:
    surroundings = {"SBATCH_PARTITION": "hi", "SLURM_JOB_ID": "7", "SECRET": "x", "SLURM_CONF": "/etc/own.conf"}
    return SlurmCommands({**surroundings, "PATH": f"{tmp_path}:{PATH}"}, seconds=30)


def options(tmp_path: Path) -> JobOptions:
    return JobOptions("umbel-a", tmp_path, tmp_path / "out", 60)


async def test_commands_get_no_variables_that_would_become_options(
    slurm: SlurmCommands, program: Program, tmp_path: Path
) -> None:
    program("sbatch", f"env >{tmp_path}/env; cat >{tmp_path}/script; echo 12")
    assert await slurm.submit("#!/bin/sh\ntrue\n", options(tmp_path)) == "12"
    seen = dict(line.split("=", 1) for line in (tmp_path / "env").read_text().splitlines())
    assert seen.keys() - {"PWD", "_", "SHLVL", "OLDPWD"} == {"PATH", "SLURM_CONF"}, "the job will have them too"
    assert (tmp_path / "script").read_text() == "#!/bin/sh\ntrue\n"


async def test_commands_get_a_fixed_language_and_time_format(
    slurm: SlurmCommands, program: Program, tmp_path: Path
) -> None:
    program("squeue", f"env >{tmp_path}/env")
    assert await slurm.queue() == []
    seen = dict(line.split("=", 1) for line in (tmp_path / "env").read_text().splitlines())
    assert seen.keys() - {"PWD", "_", "SHLVL", "OLDPWD"} == {"PATH", "SLURM_CONF", "LC_ALL", "SLURM_TIME_FORMAT"}


async def test_after_unexpected_output_of_sbatch_the_job_may_exist(
    slurm: SlurmCommands, program: Program, tmp_path: Path
) -> None:
    program("sbatch", "echo welcome to the cluster")
    with pytest.raises(OutcomeUnknown, match="welcome to the cluster"):
        await slurm.submit("", options(tmp_path))


async def test_after_a_lost_answer_the_job_may_exist(slurm: SlurmCommands, program: Program, tmp_path: Path) -> None:
    program("sbatch", "echo 'sbatch: error: Socket timed out on send/recv operation' >&2; exit 1")
    with pytest.raises(OutcomeUnknown, match="may exist"):
        await slurm.submit("", options(tmp_path))


async def test_a_queue_that_cannot_be_parsed_is_not_empty(slurm: SlurmCommands, program: Program) -> None:
    program("squeue", "echo 'squeue: news of the day'")
    with pytest.raises(Unavailable, match="news of the day"):
        await slurm.queue()


async def test_the_accountings_answer(slurm: SlurmCommands, program: Program) -> None:
    line = FIELD.join(("9", "TIMEOUT", "None", "0:0", "1", "2", "3", "umbel-a", "umbel", "30:00"))
    program("sacct", f"printf '%s\\n' '{line}'")
    found = await slurm.history(["9", "10"])
    assert {id: (job.state, job.name) for id, job in found.items()} == {"9": ("TIMEOUT", "umbel-a")}
    assert await slurm.history([]) == {}


def ended(pid: Path) -> bool:
    stat = Path(f"/proc/{pid.read_text().strip()}/stat")
    return not stat.exists() or stat.read_text().rpartition(")")[2].split()[0] in "ZX"


@linux_only
async def test_a_command_that_hangs_is_killed_with_its_children(program: Program, tmp_path: Path) -> None:
    program("scancel", f"sleep 1000 & echo $! >{tmp_path}/child; wait")
    with pytest.raises(Unavailable, match="scancel timed out after 5 s"):
        await SlurmCommands({"PATH": f"{tmp_path}:{PATH}"}, seconds=5).cancel("1")
    async with asyncio.timeout(30):
        while not ended(tmp_path / "child"):  # noqa: ASYNC110 - the kernel tells nobody
            await asyncio.sleep(0.01)


@pytest.mark.parametrize(("id", "signal"), [("1; reboot", ""), ("--me", ""), ("", ""), ("1", "TERM --me")])
async def test_invalid_ids_and_signals(slurm: SlurmCommands, id: str, signal: str) -> None:
    with pytest.raises(Rejected, match="is not a"):
        await slurm.cancel(id, signal)
