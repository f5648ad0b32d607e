"""Ordinary script code behaves the same under Slurm as under `umbel run`."""

from pathlib import Path

import pytest
from agent.centre import SILOS, add_desktops, hpc
from agent.silos_with_agents import federation, until
from slurm_center import Center
from umbel_cluster.api import Api

from umbel.report import records

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.slurm]


def test_code_behaves_as_in_its_own_script(api: Api, cluster: Center, tmp_path: Path) -> None:
    """Covers worker processes with every start method, signal handlers, an event loop, and logging."""
    spec = {"app": {"client": "scripted:app"}, "rounds": {"total": 1, "timeoutSeconds": 300}, "metrics": []}
    with federation(api, tmp_path, SILOS, **spec) as job:
        agent = hpc(job, cluster)
        add_desktops(job)
        for silo in SILOS:
            job.await_condition(silo, "Finished", "ModelKept")
        until(lambda: job.server_exit() is not None, "the server ends", job.server_log)
        (told,) = records.read(tmp_path / "server/history.jsonl")
        assert (told.counts["full"], told.evaluate) == (len(SILOS), {"loss": pytest.approx(4)}), job.server_log()
        assert "own format: trained" in (agent.client_folder() / "client.log").read_text()
