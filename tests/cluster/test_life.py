"""Suspending, editing, deadlines and time to live: as users of Kubernetes expect."""

import pytest

from .endless_job import ENDLESS
from .two_clusters import Federation, Job, only, well_behaved

pytestmark = pytest.mark.cluster


def test_a_job_is_edited_while_it_runs_and_is_suspended_and_resumed(federation: Federation, troubled: str) -> None:
    silos = only("silo-1", "silo-4")
    with federation.job("suspended", app=well_behaved(troubled), rounds={"total": ENDLESS}, **silos) as job:
        job.until_round(1)
        before = job.server_pod()
        job.patch(rounds={"total": 50_000})
        job.until(lambda j: j.status["round"]["total"] == 50_000, "the new total, in the status")
        job.until_round(job.status["round"]["number"] + 2)
        assert job.server_pod()["metadata"]["uid"] == before["metadata"]["uid"], "no pod was started anew for it"

        job.patch(suspend=True)
        job.until(lambda j: not j.client_pods("silo-1") and not j.client_pods("silo-4"), "clients scaled to zero")
        job.until(lambda j: j.server_pod() is None, "the server scaled to zero")
        assert job.condition("Suspended")["status"] == "True"
        reached = job.status["round"]["number"]
        job.patch(suspend=False, rounds={"total": reached + 5})
        job.until_complete()
        committed = [entry["round"] for entry in job.status["history"] if entry["outcome"] == "Committed"]
        assert committed[-6:] == list(range(reached, reached + 6)), "what was committed before, stayed"


def test_a_suspended_silo_leaves_the_job_and_comes_back_or_ends_without_the_model(
    federation: Federation, troubled: str
) -> None:
    back, away = "silo-3", "silo-4"
    changes = {
        "app": well_behaved(troubled),
        "rounds": {"total": ENDLESS, "quorum": 2, "gatherSeconds": 5},
        "privacy": {"minCohort": 2, "allowSmallCohort": True},
    }
    with federation.job("silo-away", **changes) as job:
        job.until_round(2)
        with federation.suspended(away):
            with federation.suspended(back):
                for silo in (back, away):
                    job.until(lambda j, s=silo: not j.client_pods(s), f"the client in {silo} is stopped")
                    told = f"{silo}: SiloSuspended"
                    job.until(lambda j, t=told: t in j.condition("SilosReady").get("message", ""), "told by name")
            job.until(lambda j: j.ready(back).get("status") == "True" and j.connected() == 3, "it is back")
            job.patch(rounds={"total": 1})
            job.until_complete()
            assert 2 <= job.status["round"]["number"] < ENDLESS, "what was committed already is the end"
            job.until(lambda j: j.model_kept(back), f"the final model in {back}")
            job.until(lambda j: j.finished(away) == "NoModel", f"{away} says that it has none")


def test_time_to_live_and_a_job_that_somebody_else_manages(federation: Federation, troubled: str) -> None:
    short = {"app": well_behaved(troubled), "rounds": {"total": 2}, "ttlSecondsAfterFinished": 1, **only("silo-1")}
    with (
        federation.job("foreign", managedBy="example.org/controller") as foreign,
        federation.job("short-lived", **short) as job,
    ):
        job.until(lambda j: not _there(federation, j), "gone by itself")
        assert not foreign.status
        assert not foreign.get()["metadata"].get("finalizers")


def _there(federation: Federation, job: Job) -> bool:
    return bool(federation.hub.kubectl("get", "fj", job.name, "--ignore-not-found", "-o", "name").strip())
