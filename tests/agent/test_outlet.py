"""A Slurm site whose compute nodes cannot reach the server. The outlet on the login node forwards their connections."""

import os
import signal
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from slurm_center import Center
from umbel_cluster.api import Api

from .centre import HPC, SILOS, add_desktops, all_gone, hpc, mine
from .island import island
from .silos_with_agents import ENDLESS, federation, until

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.slurm]
ROUNDS = 20
TOGETHER = {"total": ROUNDS, "timeoutSeconds": 300, "quorum": 3, "updates": 3}  # no round without the site


@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes network namespaces")
def test_nodes_without_a_route_out_train_also_while_the_agent_is_down(
    api: Api, cluster: Center, tmp_path: Path
) -> None:
    with island() as nodes, federation(api, tmp_path, SILOS, **{**ENDLESS, "rounds": TOGETHER}) as job:
        server = urlsplit(job.endpoints["federation"])
        assert server.hostname is not None
        assert server.port is not None
        assert not nodes.reaches(server.hostname, server.port)
        python = nodes.python(tmp_path / "python")
        agent = hpc(job, cluster, as_root=True, python=str(python), relay={"listen": f"{nodes.host}:0"})  # for nsenter
        add_desktops(job)
        until(lambda: bool(job.client(HPC)) and job.rounds() >= 2, "rounds through the outlet", job.server_log)
        before, port = mine(cluster, agent), (agent.state_dir / "relay.port").read_text()
        agent.end(signal.SIGKILL)
        done = job.rounds()
        assert done + 2 < ROUNDS
        until(lambda: job.rounds() > done + 1, "rounds go on without the agent", job.server_log)
        assert mine(cluster, agent) == before, "the same job"
        agent.start()
        for silo in SILOS:
            job.await_condition(silo, "Finished", "ModelKept")
            assert job.client(silo)["status"]["finalModel"] == {"round": ROUNDS}
        until(lambda: job.server_exit() is not None, "the server ends", job.server_log)
        assert job.server_exit() == 0
        job.change(HPC, desiredState="Finished")
        job.await_condition(HPC, "Ready", "Finished")
        all_gone(job, cluster, agent)
        # The killed agent's outlet ends with the job. The new agent starts its own at its next poll.
        until(lambda: nodes.reaches(nodes.host, int(port)), "an outlet at the same port", agent.log)
        assert (agent.state_dir / "relay.port").read_text() == port
        agent.end()
        until(lambda: not nodes.reaches(nodes.host, int(port)), "the outlet ends with the agent", agent.log)
