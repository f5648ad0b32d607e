"""What stays in a silo: the private part of a model, which survives there when its pod is moved, and the data."""

import json
from pathlib import Path

import pytest
from safetensors.numpy import load_file
from umbel_cluster.cluster import Cluster

from .data import keep_data
from .endless_job import ENDLESS
from .two_clusters import Federation, Job, only

pytestmark = pytest.mark.cluster

MOVED = "silo-3"
SILOS = ("silo-1", MOVED)  # one in each cluster
CLAIM, FOLDER = "scans-of-the-ward", "ct/in-2026"
STEPS = 10


def test_a_private_head_survives_its_pod_being_moved_and_data_stay_where_they_are(
    federation: Federation, troubled: str
) -> None:
    """The head counts the rounds it was trained in. A head begun anew, or trained twice in one round, counts wrong."""
    keep_data(federation.cluster_of(MOVED), MOVED, CLAIM, f"{FOLDER}/scan.txt", "a scan")
    dataset = {"digits-3-of-10": {"volumeClaim": CLAIM, "subPath": FOLDER}}
    with federation.sites({MOVED: {"datasets": dataset}}):
        heads(federation, troubled)


def heads(federation: Federation, troubled: str) -> None:
    app = {"image": troubled, "client": "troubled:app", "config": {"steps": STEPS}}
    # The moved silo may send a partial update. However small, it is rescaled to a whole round of work.
    rounds = {
        "total": ENDLESS,
        "quorum": len(SILOS),
        "timeoutSeconds": 300,
        "partialUpdates": "Rescale",
        "rescaleCap": STEPS,
    }
    with federation.job("heads", app=app, rounds=rounds, model={"localParameters": ["head.*"]}, **only(*SILOS)) as job:
        job.until_round(3)
        before = job.client_pod(MOVED)
        federation.cluster_of(MOVED).kubectl("delete", "pod", before, "-n", MOVED, "--wait=false")
        job.until(lambda j: j.client_pod(MOVED) != before, "another pod")
        job.until_round(job.status["round"]["number"] + 3)
        data_stay_in_the_silo(job)
        job.patch(rounds={"total": 1})
        job.until_complete()
        trained = job.status["round"]["number"]
        for silo in SILOS:
            job.until(lambda j, s=silo: j.model_kept(s), f"the final model in {silo}")
            model = load_file(state(job, silo) / "model.safetensors")
            assert model["head.rounds"] == [trained], f"its private part, in {silo}"
            assert model["body.weight"].mean() == pytest.approx(trained, rel=1e-3), "and the shared one"
        told = job.status["model"]
        at_the_hub = volume(federation.hub, "default", told["volume"]) / told["path"]
        assert load_file(at_the_hub).keys() == {"body.weight"}, "no private part has left its silo"
        job.until(lambda j: j.server_pod() is None, "the server has ended")
        at_the_hub.write_bytes(b"damaged")
        continued(job, trained + 2)


def continued(earlier: Job, total: int) -> None:
    """More rounds in a new job. The last checkpoint is damaged, so hub and silos go back by one round. A job with
    another model cannot continue it."""
    federation, spec = earlier.federation, earlier.manifest["spec"]
    same = {
        **only(*SILOS),
        "model": spec["model"],
        "continueFrom": earlier.name,
        "rounds": {"total": total, "quorum": len(SILOS), "timeoutSeconds": 300},
    }
    other = {**spec["app"], "config": {"width": 32}}
    with (
        federation.job("wider", app=other, **same) as wider,
        federation.job("more", app=spec["app"], **same) as job,
    ):
        job.until_complete()
        assert job.history(total - 3)["started"] == earlier.history(total - 3)["started"]
        assert job.history(total - 2)["started"] > earlier.history(total - 2)["started"]
        for silo in SILOS:
            job.until(lambda j, s=silo: j.model_kept(s), f"the final model in {silo}")
            model = load_file(state(job, silo) / "model.safetensors")
            assert model["head.rounds"] == [total]
            assert model["body.weight"].mean() == pytest.approx(total, rel=1e-3)
        assert wider.until_ended() == "Failed"
        assert "body.weight is float32 [64] there and float32 [32] here" in wider.condition("Failed")["message"]


def data_stay_in_the_silo(job: Job) -> None:
    """Checks that the client has read the data and cannot write to them, and that the hub knows only their name."""
    assert "a scan: Read-only file system" in job.client_log(MOVED)
    known = job.federation.hub.kubectl("get", "fj,fc,silo,lease,configmap,secret,event,pod", "-A", "-o", "json")
    assert "digits-3-of-10" in known
    assert CLAIM not in known
    assert FOLDER not in known


def state(job: Job, silo: str) -> Path:
    cluster = job.federation.cluster_of(silo)
    selector = f"umbel.dev/job-uid={job.uid},umbel.dev/silo={silo}"
    (claim,) = json.loads(cluster.kubectl("get", "pvc", "-n", silo, "-l", selector, "-o", "json"))["items"]
    return volume(cluster, silo, claim["metadata"]["name"])


def volume(cluster: Cluster, namespace: str, claim: str) -> Path:
    """Returns the volume's folder on the node."""
    name = cluster.kubectl("get", "pvc", claim, "-n", namespace, "-o", "jsonpath={.spec.volumeName}")
    return cluster.folder / "volumes" / name
