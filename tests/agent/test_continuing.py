"""A job continues a failed one, with one silo on Slurm and two on plain machines."""

from pathlib import Path

import pytest
from agent.centre import HPC, SILOS, add_desktops, hpc
from agent.silos_with_agents import federation, until
from safetensors.numpy import load_file
from slurm_center import Center
from umbel_cluster.api import Api

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.slurm]


def test_a_failed_job_goes_on_from_its_last_committed_round(api: Api, cluster: Center, tmp_path: Path) -> None:
    """The private head counts the rounds that it was trained in. The failed third round must not count."""
    app = {"client": "troubled:app", "config": {"pause": 0}}
    failing = {**app, "config": {"pause": 0, "fails": "desktop-3", "failsRound": 3}}
    rounds = {"total": 4, "quorum": 3, "timeoutSeconds": 300, "maxConsecutiveAbandoned": 1}
    with federation(api, tmp_path, SILOS, app=failing, rounds=rounds, model={"localParameters": ["head.*"]}) as job:
        hpc(job, cluster)
        job.await_condition(HPC, "Ready", "Running")
        add_desktops(job)
        until(lambda: job.server_exit() is not None, "the server ends", job.server_log)
        assert (job.server_exit(), "TooManyAbandoned" in job.server_log()) == (1, True)

        job.continue_as("more", app=app)
        until(lambda: all(job.client(silo)["spec"].get("certificate") for silo in SILOS), "certificates")
        for silo, agent in job.agents.items():
            job.await_condition(silo, "Finished", "ModelKept")
            model = load_file(agent.state_dir / f"clients/{job.name(silo)}-{job.uid}/state/model.safetensors")
            assert model["head.rounds"] == [4], silo
            assert model["body.weight"].mean() == pytest.approx(4, rel=1e-3)
