"""A fault in one silo is reported in the right place, and the other silos go on."""

import pytest

from .endless_job import ENDLESS
from .two_clusters import GONE_SECONDS, Federation, Job, only, unasked, well_behaved

pytestmark = pytest.mark.cluster

TROUBLES = {"silo-2": "ImagePullBackOff", "silo-3": "Unschedulable", "silo-4": "CodeFailed"}
NOWHERE = {"nodeSelector": {"kubernetes.io/hostname": "nowhere"}}
SMALL = {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"cpu": "1", "memory": "256Mi"}}


def test_healthy_silos_continue_and_each_failure_is_reported(federation: Federation, troubled: str) -> None:
    silos = [{"name": f"silo-{n}", "dataset": f"digits-{n}-of-10"} for n in (1, 2, 3, 4)]
    unknown = {"name": "elsewhere", "dataset": "digits-5-of-10"}
    app = {"image": troubled, "client": "troubled:app", "config": {"exits": "silo-4", "pause": 0.1}}
    rounds, privacy = {"total": ENDLESS, "quorum": 1, "gatherSeconds": 5}, {"minCohort": 1, "allowSmallCohort": True}
    sites = {"silo-2": {"pods": {"imagePullPolicy": "Always"}}, "silo-3": {"pods": NOWHERE}}
    with (
        federation.sites(sites),
        # Otherwise round 1 would wait ten minutes for the node of silo-3.
        federation.job(
            "troubled", silos=[*silos, unknown], app=app, rounds=rounds, privacy=privacy, approvalWaitSeconds=0
        ) as job,
    ):
        for silo, reason in TROUBLES.items():
            job.until(lambda j, s=silo, r=reason: j.ready(s).get("reason") == r, f"{reason}, in {silo}")
            in_the_job_too(job, silo, reason)
        assert "the job's code failed" in job.ready("silo-4")["message"]
        job.until(lambda j: "the last process ended with exit status 7" in j.client_log("silo-4"), "the logged cause")
        in_the_job_too(job, "elsewhere", "NoSuchSilo")
        job.until_round(1)
        assert "the job is not Complete" in federation.umbel("model", "get", "troubled", "-o", federation.folder / "m")
        job.patch(rounds={"total": 1})
        job.until_complete()
        committed = [entry for entry in job.status["history"] if entry["outcome"] == "Committed"]
        assert {entry["members"]["full"] for entry in committed} == {1}


def test_out_of_memory_in_training_and_a_policy_that_refuses(federation: Federation, troubled: str) -> None:
    """In round 2 a client's code takes more memory than its limit; then it is as good as the others."""
    app = {"image": troubled, "client": "troubled:app", "config": {"greedy": "silo-3", "greedyRound": 2, "pause": 0.1}}
    times = {"timeoutSeconds": 20, "graceSeconds": 5, "gatherSeconds": 300}
    rounds = {"total": ENDLESS, "updates": 3, "quorum": 2, **times}
    privacy = {"minCohort": 2, "allowSmallCohort": True}
    sites = {"silo-1": {"policy": unasked("registry.example.org/*")}, "silo-3": {"pods": {"defaults": SMALL}}}
    with (
        federation.sites(sites),
        federation.job("no-memory", app=app, rounds=rounds, privacy=privacy) as job,
    ):
        job.until(lambda j: short_of_memory(j, "silo-3"), "the reason, in its silo")
        job.until_round(2)
        assert trained_in(job, 2) == 2, "without it"
        job.until(lambda j: trained_in(j, j.status["round"]["number"]) == 3, "with it again")
        job.until(lambda j: j.ready("silo-3").get("reason") == "Running", "it runs")
        refused = job.accepted("silo-1")
        assert (refused["status"], refused["reason"]) == ("False", "ImageNotAllowed")
        assert not job.client_pods("silo-1"), "nothing has run there"
        job.patch(rounds={"total": 1})
        job.until_complete()


def test_a_server_that_cannot_be_configured_fails_with_its_own_words(federation: Federation) -> None:
    with federation.job("wrong-client", app__client="client:missing", **only("silo-1")) as job:
        assert job.until_ended() == "Failed"
        failed = job.condition("Failed")
        assert failed["reason"] == "ServerMisconfigured"
        assert "spec.app.client" in failed["message"]
        assert "spec.app.client" in federation.umbel("logs", "wrong-client")


def test_a_silo_that_is_away_when_the_job_is_deleted_cleans_up_when_it_is_back(
    federation: Federation, troubled: str
) -> None:
    silos = only("silo-1", "silo-4")
    with federation.job("deleted", app=well_behaved(troubled), rounds={"total": ENDLESS}, **silos) as job:
        job.until_round(1)
        federation.kill("silo-4")
        try:
            federation.hub.kubectl("delete", "fj", "deleted", "--wait=false")
            job.until(lambda j: not elsewhere_than(federation, "silo-4"), "nothing left but there", GONE_SECONDS)
            there = {each.split()[1] for each in federation.left("deleted")}
            assert there >= {"Deployment", "Pod", "Secret", "NetworkPolicy"}, "it does not know yet"
        finally:
            federation.start_agent("silo-4")
        job.until(lambda j: not federation.left("deleted"), "gone there too")


def elsewhere_than(federation: Federation, silo: str) -> list[str]:
    return [each for each in federation.left("deleted") if not each.startswith(f"{silo} ")]


def short_of_memory(job: Job, silo: str) -> bool:
    """Whether the silo reports the lack of memory. With cgroup v1 the kernel ends the process of the user's code alone,
    and with v2 the whole container, which Kubernetes then starts again.
    """
    words = "killed by SIGKILL; it may have needed more than its memory limit of"
    return job.ready(silo).get("reason") == "OOMKilled" or words in job.client_log(silo)


def in_the_job_too(job: Job, silo: str, reason: str) -> None:
    told = f"{silo}: {reason}"
    job.until(lambda j: told in j.condition("SilosReady").get("message", ""), f"{told}, in the job")


def trained_in(job: Job, number: int) -> int:
    """How many silos' updates are in a round's model."""
    entry = job.history(number)
    return 0 if entry is None else int(entry["members"]["full"] + entry["members"]["partial"])
