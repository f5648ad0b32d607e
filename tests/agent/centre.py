"""A job of three silos, one of which is an HPC centre."""

import json
from typing import Any

from agent.silos_with_agents import Agent, Federation, process_site, slurm_site, until
from slurm_center import Center
from umbel_slurm.site import Site

HPC, DESKTOPS = "hpc", ["desktop-2", "desktop-3"]
SILOS = [HPC, *DESKTOPS]


def hpc(job: Federation, cluster: Center, *, as_root: bool = False, **slurm: Any) -> Agent:
    """Adds the HPC centre, whose state directory is visible on the nodes."""
    site = {"datasets": {"digits-1-of-3": {}}, **slurm_site(**slurm)}
    user = None if as_root else cluster.user
    return job.add(HPC, site, "--backend=slurm", environment=cluster.agent_environment, user=user)


def add_desktops(job: Federation) -> None:
    for number, silo in enumerate(DESKTOPS, 2):
        job.add(silo, {"datasets": {f"digits-{number}-of-3": {}}, **process_site()}, "--backend=process")
    for silo in DESKTOPS:
        job.await_condition(silo, "Ready", "Running")


def mine(cluster: Site, agent: Agent) -> list[tuple[str, str]]:
    """Returns id and state of the jobs that have not ended."""
    listed = cluster.run("squeue", "--all", "--noheader", "--format=%A %T %j").splitlines()
    words = [line.split() for line in listed]
    return [(id, state) for id, state, name in words if name.startswith(f"umbel-{agent.silo}-")]


def running_job(cluster: Site, agent: Agent) -> str:
    """Waits for its one job to run and returns the id. The condition ``Running`` can be about the job before it."""

    def found() -> str | None:
        jobs = mine(cluster, agent)
        return jobs[0][0] if [state for _, state in jobs] == ["RUNNING"] else None

    return until(found, "its job runs", agent.log)


def all_gone(job: Federation, cluster: Site, agent: Agent) -> None:
    job.delete(HPC)
    until(lambda: not mine(cluster, agent), "its jobs are gone", agent.log)
    until(lambda: not (agent.client_folder() / "tls/tls.key").exists(), "its key is gone", agent.log)


def whole_log(agent: Agent) -> str:
    return (agent.folder / "agent.log").read_text()


def attempt(agent: Agent) -> dict[str, Any]:
    """Returns the agent's record of the last start."""
    found: dict[str, Any] = json.loads((agent.client_folder() / "attempt.json").read_text())
    return found
