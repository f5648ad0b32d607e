"""Silos that run their clients as Slurm jobs."""

from pathlib import Path

import pytest
from agent.centre import HPC, SILOS, add_desktops, all_gone, attempt, hpc, mine, running_job, whole_log
from agent.silos_with_agents import ENDLESS, federation, running, slurm_site, until
from safetensors import safe_open
from slurm_center import Center
from umbel_cluster.api import Api
from umbel_slurm.processes import PATH
from umbel_slurm.site import CONTROLLER

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.slurm]

LOOPBACK = {"GLOO_SOCKET_IFNAME": "lo"}


def test_digits_trains_to_the_end_on_slurm_and_machines(api: Api, cluster: Center, tmp_path: Path) -> None:
    with federation(api, tmp_path, SILOS, rounds={"total": 5, "timeoutSeconds": 300}) as job:
        agent = hpc(job, cluster, partition="hidden", options={"clusters": cluster.layout.cluster, "mem-per-cpu": "1G"})
        job.await_condition(HPC, "Ready", "Running")
        add_desktops(job)
        for silo in SILOS:
            assert job.await_condition(silo, "Finished", "ModelKept")["status"] == "True"
            assert job.client(silo)["status"]["finalModel"] == {"round": 5}
        until(lambda: job.server_exit() is not None, "the server ends", job.server_log)
        assert job.server_exit() == 0
        job.change(HPC, desiredState="Finished")
        job.await_condition(HPC, "Ready", "Finished")
        all_gone(job, cluster, agent)
        with safe_open(str(agent.client_folder() / "state/model.safetensors"), framework="numpy") as model:
            assert model.metadata()["round"] == "5"


def test_a_client_comes_back_after_preemption_requeue_and_time_limit(api: Api, cluster: Center, tmp_path: Path) -> None:
    with federation(api, tmp_path, SILOS, **ENDLESS) as job:
        agent = hpc(job, cluster, partition="spare")
        add_desktops(job)
        job.await_condition(HPC, "Ready", "Running")
        ((first, _),) = mine(cluster, agent)
        wrap = "--wrap=sleep 20"
        urgent = cluster.run(
            "sbatch", "--parsable", "--partition=hi", "--nodes=2", "--exclusive", "--output=/dev/null", wrap
        )
        try:
            until(lambda: first not in dict(mine(cluster, agent)), "it gives way", agent.log)
            again = until(lambda: dict(mine(cluster, agent)) or None, "it is submitted again", agent.log)
            assert first not in again
        finally:
            cluster.run("scancel", urgent)
        second = running_job(cluster, agent)
        cluster.run("scontrol", "update", f"JobId={second}", "Requeue=1")
        cluster.run("scontrol", "requeue", second)
        restarts = ("squeue", "--noheader", f"--jobs={second}", "--Format=RestartCnt:4,State:12")
        until(lambda: cluster.run(*restarts).split() == ["1", "RUNNING"], "it runs once more", agent.log)
        job.await_condition(HPC, "Ready", "Running")
        assert mine(cluster, agent) == [(second, "RUNNING")], "the same job, and no other"
        until(lambda: running(agent.state_dir), "its client is there again", agent.log)

        cluster.run("scontrol", "update", f"JobId={second}", "EndTime=now")
        until(lambda: second not in dict(mine(cluster, agent)), "its time is up", agent.log)
        until(lambda: '"reason": "TimeLimit"' in whole_log(agent), "that is said", agent.log)
        until(lambda: mine(cluster, agent), "it is submitted again", agent.log)
        job.await_condition(HPC, "Ready", "Running")
        until(lambda: job.connected() == len(SILOS), "its client is in the job again", job.server_log)

        last = running_job(cluster, agent)
        job.change(HPC, desiredState="Suspended")
        until(lambda: not mine(cluster, agent), "it is stopped", agent.log)
        ended = ("sacct", "--noheader", "--allocations", f"--jobs={last}", "--format=State,ExitCode")
        until(lambda: cluster.run(*ended).split() == ["FAILED", "75:0"], "its client ended it, not the scheduler")
        all_gone(job, cluster, agent)


def test_queued_and_impossible_jobs_are_reported(api: Api, cluster: Center, tmp_path: Path) -> None:
    with federation(api, tmp_path, SILOS, **ENDLESS) as job:
        everything = cluster.run(
            "sbatch",
            "--parsable",
            "--partition=hi",
            "--nodes=2",
            "--exclusive",
            "--output=/dev/null",
            "--wrap=sleep 600",
        )
        agent = hpc(job, cluster)
        try:
            job.await_condition(HPC, "Ready", "Queued")
            job.ask(HPC, resources={"limits": {"umbel.dev/nodes": "9"}})
            said = job.await_condition(HPC, "Ready", "ImpossibleRequest")
            assert said["message"].startswith("the partition can never satisfy the job's request")
            until(lambda: not mine(cluster, agent), "it is not left in the queue", agent.log)
        finally:
            cluster.run("scancel", everything)
        job.ask(HPC)
        job.await_condition(HPC, "Ready", "Running")
        all_gone(job, cluster, agent)


def test_a_short_outage_of_the_controller_is_not_reported(api: Api, cluster: Center, tmp_path: Path) -> None:
    with federation(api, tmp_path, SILOS, **ENDLESS) as job:
        agent = hpc(job, cluster)
        add_desktops(job)
        job.await_condition(HPC, "Ready", "Running")
        before = mine(cluster, agent)
        until(job.rounds, "it trains: without a controller `srun` could not begin", job.server_log)
        cluster.stop_daemon(CONTROLLER)
        try:
            said = "a call to the scheduler failed"
            until(lambda: said in agent.log(), "the agent notices", agent.log)
            done = job.rounds()
            until(lambda: job.rounds() > done, "rounds go on", job.server_log)
            assert job.condition(HPC, "Ready")["reason"] == "Running"
        finally:
            cluster.start_daemon(CONTROLLER)
        until(lambda: mine(cluster, agent) == before, "the job is as it was", agent.log)
        all_gone(job, cluster, agent)


def test_an_interrupted_submission_causes_no_second_job(api: Api, cluster: Center, tmp_path: Path) -> None:
    """`sbatch` submits the job and then hangs. The agent gives up and finds the job by its name."""
    shims = tmp_path / "shims"
    shims.mkdir()
    real = cluster.run("sh", "-c", "command -v sbatch")
    shim = shims / "sbatch"
    shim.write_text(
        f'#!/bin/sh\n[ -e {tmp_path}/hung ] && exec {real} "$@"\n{real} "$@" >/dev/null\n'
        f"touch {tmp_path}/hung\nexec sleep 600\n"
    )
    shim.chmod(0o755)
    cluster.user.give(tmp_path)
    with federation(api, tmp_path / "job", SILOS, **ENDLESS) as job:
        site = {"datasets": {"digits-1-of-3": {}}, **slurm_site()}
        surroundings = {**cluster.environment, "PATH": f"{shims}:{PATH}"}
        agent = job.add(HPC, site, "--backend=slurm", environment=surroundings, user=cluster.user)
        job.await_condition(HPC, "Ready", "Running")
        assert "it is not known whether a job was submitted" in whole_log(agent)
        assert len(mine(cluster, agent)) == 1
        assert attempt(agent)["number"] == 1
        assert attempt(agent)["job"] == mine(cluster, agent)[0][0]
        assert running(agent.state_dir)
        all_gone(job, cluster, agent)


def test_a_refused_job_is_reported_without_the_silos_details(api: Api, cluster: Center, tmp_path: Path) -> None:
    with federation(api, tmp_path, SILOS, **ENDLESS) as job:
        agent = hpc(job, cluster, partition="nowhere")
        said = job.await_condition(HPC, "Ready", "SubmissionRefused")
        assert said["message"] == "the site's scheduler rejected the job; see the agent's log"
        assert "there is no such partition" in agent.log()
        assert mine(cluster, agent) == []


def test_a_lost_node_costs_at_most_one_attempt(api: Api, cluster: Center, tmp_path: Path) -> None:
    with federation(api, tmp_path, SILOS, **ENDLESS) as job:
        agent = hpc(job, cluster, options={"nodelist": "n1"})
        add_desktops(job)
        job.await_condition(HPC, "Ready", "Running")
        ((first, _),) = mine(cluster, agent)
        cluster.lose_node("n1")
        try:
            until(lambda: first not in dict(mine(cluster, agent)), "the loss is noticed", agent.log)
            job.await_condition(HPC, "Ready", "NodesUnavailable")
        finally:
            cluster.start_daemon("n1")
        job.await_condition(HPC, "Ready", "Running")
        done = job.rounds()
        until(lambda: job.rounds() > done, "rounds go on", job.server_log)
        all_gone(job, cluster, agent)
        cluster.await_nodes(*cluster.nodes)


def test_a_client_of_two_nodes(api: Api, cluster: Center, tmp_path: Path) -> None:
    with federation(api, tmp_path, SILOS, **ENDLESS) as job:
        agent = hpc(job, cluster, rankHost="127.0.0.1", environment=LOOPBACK)
        job.await_condition(HPC, "Ready", "Running")
        add_desktops(job)
        job.ask(HPC, resources={"limits": {"umbel.dev/nodes": "2"}})

        def nodes() -> bool:
            shown = cluster.run("squeue", "--all", "--noheader", "--states=RUNNING", "--format=%D %j").splitlines()
            return any(line.startswith(f"2 umbel-{HPC}-") for line in shown)

        until(nodes, "it runs on two nodes", agent.log)
        job.await_condition(HPC, "Ready", "Running")
        until(lambda: len(running(agent.state_dir)) >= 2, "both ranks", agent.log)
        done = job.rounds()
        until(lambda: job.rounds() > done, "rounds go on", job.server_log)
        all_gone(job, cluster, agent)
        until(lambda: not running(agent.state_dir), "both ranks are gone", agent.log)
