"""Ranks get the resources that their client asks for. Uses the agent's script and options on a real Slurm with GPUs."""

from pathlib import Path
from typing import Any

import pytest
from umbel_slurm.processes import PATH, SlurmError
from unit.operator.agent.silo import client, site_file

from umbel_operator.agent.backends.slurm.job import SlurmJob
from umbel_operator.agent.backends.slurm.scheduler.job_status import JobPhase
from umbel_operator.agent.settings.sbatch_options import CLASHES
from umbel_operator.agent.values.federatedclient import ServerAddress

from .user import SlurmUser

pytestmark = pytest.mark.slurm

# Stands in for python. It prints its resources, and the controller's record of its step.
RANK = """#!/bin/sh
echo "rank $SLURM_PROCID: GPU $CUDA_VISIBLE_DEVICES"
echo "toolkit $TOOLKIT"
[ "$SLURM_PROCID" = 1 ] || scontrol show step "$SLURM_JOB_ID.$SLURM_STEP_ID"
"""


def request(folder: Path, slurm: dict[str, Any] | None = None, **limits: str) -> SlurmJob:
    program = folder / "python"
    program.write_text(RANK)
    program.chmod(0o755)
    site = site_file(slurm={"python": str(program), "timeLimitSeconds": 600, **(slurm or {})}, datasets={"named": {}})
    assert site.slurm is not None
    (folder / "state").mkdir()
    (folder / "token").write_text("t-1")
    server = ServerAddress("grpcs://127.0.0.1:1", "nobody")
    return SlurmJob(client(resources={"limits": limits}), site, site.slurm, server, folder, {"PATH": PATH})


async def test_every_rank_has_its_processors_and_a_gpu_of_its_own(large_site_user: SlurmUser, tmp_path: Path) -> None:
    made = request(tmp_path, **{"umbel.dev/nodes": "1", "umbel.dev/tasks": "2", "cpu": "2", "nvidia.com/gpu": "1"})
    id = await large_site_user.slurm.submit(made.script("t-1"), made.options("umbel-a", "umbel silo=a"))
    _, found = await large_site_user.until_phase(id, JobPhase.ENDED)
    said = (tmp_path / "client.log").read_text()
    assert (found.reason, large_site_user.nodes(id)) == ("Completed", 1), said
    assert {"rank 0: GPU 0", "rank 1: GPU 1"} <= set(said.splitlines())
    assert "TresPerStep=cpu:4" in said, "srun knows that it is two for each, and binds them so"
    assert "TresPerTask=cpu:2,gres:gpu:1" in said


@pytest.mark.parametrize("option", sorted(CLASHES))
def test_sbatch_refuses_the_clashing_options_too(large_site_user: SlurmUser, option: str) -> None:
    asked = ["--output=/dev/null", "--wrap=true", "--ntasks=1", "--cpus-per-task=1", "--gpus-per-task=1", "--mem=64M"]
    large_site_user.site.run("sbatch", *asked)
    with pytest.raises(SlurmError, match="mutually exclusive"):
        large_site_user.site.run("sbatch", *asked, f"--{option}=1")


@pytest.mark.parametrize(("module", "reason"), [("cuda/12.4", "Completed"), ("cuda/9", "Refused")])
async def test_a_sites_ordinary_settings(large_site_user: SlurmUser, tmp_path: Path, module: str, reason: str) -> None:
    (tmp_path / "cuda").mkdir()
    (tmp_path / "cuda/12.4").write_text("#%Module\nsetenv TOOLKIT 12.4\n")
    slurm = {
        "account": "abc@a100",
        "partition": ",".join(large_site_user.site.run("sinfo", "--noheader", "--format=%R").split()[:2]),
        "options": {"gpu-bind": "closest", "gpus-per-node": "2"},
        "environment": {"MODULEPATH": str(tmp_path)},
        "modules": [module],
        "setup": ['export TOOLKIT="$TOOLKIT ready"'],
    }
    made = request(tmp_path, slurm, **{"umbel.dev/nodes": "1", "umbel.dev/tasks": "2", "nvidia.com/gpu": "1"})
    id = await large_site_user.slurm.submit(made.script("t-1"), made.options("umbel-b", "umbel silo=a"))
    _, found = await large_site_user.until_phase(id, JobPhase.ENDED)
    said = (tmp_path / "client.log").read_text()
    assert found.reason == reason, said
    assert ("toolkit 12.4 ready" if reason == "Completed" else "slurm.modules: cuda/9 has failed") in said
