"""The same manifest that `umbel simulate` and `umbel run` take, over two clusters, with state on both sides."""

import hashlib
from pathlib import Path

import pytest
import yaml
from local_runs import run_locally

from .two_clusters import GONE_SECONDS, ROOT, SILOS, Federation, Object

pytestmark = pytest.mark.cluster

RATE = yaml.safe_load((ROOT / "examples/digits/job.yaml").read_text())["spec"]["app"]["config"]["learningRate"]
SCAFFOLD = {"name": "SCAFFOLD", "parameters": {"clientLearningRate": RATE}}


def test_trains_to_complete_gives_the_laptops_model_and_leaves_nothing(federation: Federation, tmp_path: Path) -> None:
    with federation.job("digits", strategy=SCAFFOLD) as job:
        job.until_complete()
        status = job.status
        assert status["round"]["progress"] == "30/30"
        assert status["silos"]["summary"] == "4/4"
        assert len(status["history"]) == 20
        assert {m["name"]: m["value"] for m in status["metrics"] if m["phase"] == "evaluate"}["accuracy"] > 0.9

        for silo in SILOS:
            job.until(lambda j, s=silo: j.model_kept(s), f"the final model in {silo}")
        job.until(lambda j: not _pods(federation), "servers and clients scaled to zero")
        of_server = "--field-selector=involvedObject.name=digits-server-0"
        counted = "--output=jsonpath={range .items[*]}{.reason}x{.count} {end}"
        events = federation.hub.kubectl("get", "events", of_server, counted)
        assert "Startedx1" in events.split()
        assert "Unhealthy" not in events

        assert status["model"]["digest"] == _on_the_laptop(tmp_path, "run") == _on_the_laptop(tmp_path, "simulate")
        uid = job.uid
        federation.hub.kubectl("delete", "fj", "digits", "--wait=false")
        job.until(lambda j: not federation.left("digits"), "nothing left", GONE_SECONDS)
    _model_outlives_the_job(federation, uid, status["model"], tmp_path / "model.safetensors")


def _model_outlives_the_job(federation: Federation, uid: str, told: Object, out: Path) -> None:
    """Checks that `umbel model` can list, get, report on and remove the model after its FederatedJob is gone."""
    (listed,) = (line for line in federation.umbel("model", "ls", "-A").splitlines() if told["volume"] in line)
    assert listed.split()[:4] == ["default", "digits", uid[:8], str(told["round"])]
    assert told["digest"].startswith(listed.split()[5])
    assert told["digest"] in federation.umbel("model", "get", "digits", "--uid", uid, "-o", out)
    assert told["digest"] == f"sha256:{_sha256(out)}"
    report = out.with_suffix(".html")
    federation.umbel("model", "report", "digits", "--uid", uid, "--out", report)
    assert f"<dt>rounds</dt><dd>{told['round']} of {told['round']}</dd>" in report.read_text()
    federation.umbel("model", "rm", "digits", "--uid", uid)
    federation.hub.kubectl("wait", "--for=delete", f"pvc/{told['volume']}", "--timeout=60s")
    assert told["volume"] not in federation.umbel("model", "ls", "-A")


def _sha256(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def _on_the_laptop(folder: Path, how: str) -> str:
    """The digest of the same job's model under `umbel run` or `umbel simulate`."""
    manifest = yaml.safe_load((ROOT / "examples/digits/job.yaml").read_text())
    manifest["spec"]["silos"] = manifest["spec"]["silos"][:4]
    manifest["spec"]["strategy"] = SCAFFOLD
    for module in ("client.py", "data.py"):
        (folder / module).write_text((ROOT / "examples/digits" / module).read_text())
    (folder / "job.yaml").write_text(yaml.safe_dump(manifest))
    run_locally(how, folder / "job.yaml", "--out", folder / how, "--quiet")
    return f"sha256:{_sha256(folder / how / 'model.safetensors')}"


def _pods(federation: Federation) -> list[str]:
    return [each for each in federation.left("digits") if " Pod " in each]
