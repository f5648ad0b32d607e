"""Anything may be killed in the middle of a round: the job goes on, or resumes, and ends Complete."""

import os
import signal
from typing import Any

import pytest

from .endless_job import ENDLESS
from .history_checks import history_is_whole, no_round_is_missing
from .two_clusters import SILOS, Federation, Job, Object

pytestmark = pytest.mark.cluster


def test_one_job_outlives_each_kill(federation: Federation, troubled: str) -> None:
    with federation.job("killed", **rounds_of_seconds(troubled)) as job:
        job.until_round(1)
        for others in ((), ("operator",)):
            trained_again(job, server_killed(job, *others))
        for component in ("apiserver", "kubelet"):
            piece_of_kubernetes_killed(job, component)
        client_pod_killed(job, "silo-3")
        agent_killed(job, "silo-4")
        end(job)
        job.until(lambda j: j.model_kept("silo-4"), "its new agent tells how it ended")


def piece_of_kubernetes_killed(job: Job, component: str) -> None:
    number = job.until_mid_round()
    job.federation.hub.kill(component)
    job.federation.hub.start(component)
    job.until_round(number + 1)
    no_round_is_missing(job)


def client_pod_killed(job: Job, silo: str) -> None:
    killed = job.client_pod(silo)
    number = job.until_mid_round()
    job.federation.cluster_of(silo).kubectl("delete", "pod", killed, "-n", silo, "--grace-period=0", "--force")
    job.until(lambda j: j.client_pod(silo) != killed, "another pod")
    job.until(lambda j: number < with_all(j), "it is back in a round")
    no_round_is_missing(job)


def agent_killed(job: Job, silo: str) -> None:
    before = [pod["metadata"]["uid"] for pod in job.client_pods(silo)]
    number = job.until_mid_round()
    job.federation.kill(silo)
    job.federation.start_agent(silo)
    job.until_round(number + 2)
    assert [pod["metadata"]["uid"] for pod in job.client_pods(silo)] == before, "its client was found again"


def rounds_of_seconds(image: str) -> dict[str, Any]:
    """A job that goes on until `end`."""
    app = {"image": image, "client": "troubled:app", "config": {"pause": 0.4}}
    return {"app": app, "rounds": {"total": ENDLESS, "timeoutSeconds": 120}}


def server_killed(job: Job, *others: str) -> int:
    """Kills the server and the components ``others`` in mid-round. Returns that round once all are back."""
    processes, restarts = job.server_processes(), job.server_restarts()
    assert processes
    number = job.until_mid_round()
    for name in others:
        job.federation.kill(name)
    for pid in processes:
        os.kill(pid, signal.SIGKILL)
    if "operator" in others:
        job.federation.start_operator()
    job.until(lambda j: j.server_restarts() > restarts, "its container started again")
    return number


def trained_again(job: Job, number: int) -> None:
    """Checks that killing the server has cost one attempt, but not the round."""
    entry: Object = job.until(lambda j: j.history(number), f"round {number} committed")
    assert entry["attempt"] >= 2
    no_round_is_missing(job)


def with_all(job: Job) -> int:
    """The last round that has everybody's update; 0 before the first."""
    rounds = [entry for entry in job.status["history"] if entry["outcome"] == "Committed"]
    members = [(entry["round"], entry["members"]) for entry in rounds]
    return max((number for number, m in members if m["full"] + m["partial"] == len(SILOS)), default=0)


def end(job: Job) -> None:
    job.patch(rounds={"total": 1})
    job.until_complete()
    history_is_whole(job)
