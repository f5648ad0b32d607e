"""The agent's batch script on a site that sends a job's signals to every process, and a script with a worker."""

import sys
from pathlib import Path

import pytest
from process.harness import Processes, manifest
from umbel_slurm.processes import PATH
from unit.operator.agent.silo import client, site_file

from umbel.common.contracts.script_command import STAND_IN
from umbel.wire import pki
from umbel_operator.agent.backends.slurm.job import SlurmJob
from umbel_operator.agent.backends.slurm.scheduler.job_status import JobPhase
from umbel_operator.agent.values.federatedclient import ServerAddress

from .served_job import ALONE, DOMAIN, SILO, Federation
from .user import SlurmUser

pytestmark = pytest.mark.slurm

# Like a data loader, the pool fails if its worker is killed.
SCRIPT = """
import sys, time
from concurrent.futures import ProcessPoolExecutor
import numpy as np
from umbel import script

model = {"weight": np.zeros(1, np.float32)}
for epoch in script.rounds(range(2), model, examples=100):
    pool = ProcessPoolExecutor(1) if sys.argv[1] == "worker" else None
    for step in script.steps(range(100_000)):
        pool.submit(time.sleep, 0.1).result() if pool else time.sleep(0.1)
        model["weight"] += 1
        if step == 1:
            print("training")
    script.exchange()
"""


async def interrupt(user: SlurmUser, processes: Processes, folder: Path, loader: str, *command: str) -> Federation:
    """Runs a Slurm command, in which {} is the job's ID, while the script trains. Returns when the job has ended."""
    (folder / "train.py").write_text(SCRIPT)
    (folder / "sample").mkdir()
    job = manifest([SILO], **ALONE, rounds={"total": 2, "timeoutSeconds": 600}, evaluation={"everyRounds": 0})
    job["spec"]["app"] = {"script": "train.py", "args": [loader], "sample": "sample"}
    federation = Federation(processes, folder, job, folder)
    federation.authority.issue(folder / "tls", pki.silo_id(DOMAIN, SILO))
    (folder / "state").mkdir()
    (folder / "token").write_text("t")
    (folder / "client.log").symlink_to(folder / "output")
    slurm = {"python": sys.executable, "appPath": [str(folder)], "timeLimitSeconds": 600, "termSeconds": 60}
    site = site_file(silo=SILO, datasets={"named": {}}, slurm=slurm)
    assert site.slurm is not None
    wanted = client(silo=SILO, app={"image": "job", "client": STAND_IN, "script": f"train.py {loader}"})
    server = ServerAddress(federation.address, federation.name)
    request = SlurmJob(wanted, site, site.slurm, server, folder, {"PATH": PATH})
    id = await user.slurm.submit(request.script("t"), request.options("umbel-a", ""))
    await user.until_said("training\n")
    user.site.run(*(word.format(id) for word in command))
    ended, _ = await user.until_phase(id, JobPhase.ENDED)
    assert ended.exit_code == 75, user.said()
    return federation


@pytest.mark.parametrize(
    ("loader", "command"),
    [("worker", "scontrol update JobId={} TimeLimit=2"), ("none", "scancel --signal=TERM {}")],
    ids=["time limit", "TERM"],
)
async def test_the_partial_update_is_sent(
    large_site_user: SlurmUser, processes: Processes, tmp_path: Path, loader: str, command: str
) -> None:
    federation = await interrupt(large_site_user, processes, tmp_path, loader, *command.split())
    first = federation.history()[0]
    assert (first["outcome"], first["partial"]) == ("Committed", 1), large_site_user.said()


async def test_the_code_is_not_blamed_if_term_kills_its_worker(
    large_site_user: SlurmUser, processes: Processes, tmp_path: Path
) -> None:
    federation = await interrupt(large_site_user, processes, tmp_path, "worker", "scancel", "--signal=TERM", "{}")
    assert "BrokenProcessPool" in large_site_user.said()
    assert federation.history() == [], "the round is still open for the next Slurm job"
