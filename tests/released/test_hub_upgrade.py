"""A job that a supported hub has begun goes on undisturbed, and a new job does not run on an image of that release.

``custom-resources.json.gz`` has what the release's operator wrote for each of its manifests.
"""

import asyncio
import gzip
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from process import harness
from unit.operator.hub.backups import silo
from unit.operator.hub.rebuilt_hub import RebuiltHub
from unit.operator.hub.world import World, started

from umbel.server.job_file import read_job
from umbel.wire import pki
from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.request import request_of
from umbel_operator.api import pod_defaults
from umbel_operator.hub.backups import content
from umbel_operator.hub.observed import key
from umbel_operator.hub.planning.plan import Apply

from .mixed import Federation
from .releases import DEFAULTS, HERE, SUPPORTED, each, files, taken_from, unpacked

RELEASE_0_10, RELEASE_0_11 = HERE / "547be614", HERE / "c16113df"
CLIENT = """
import pathlib, time
import numpy as np
import umbel

HOLD = pathlib.Path(__file__).with_name("hold")

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1, np.float32)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        if ctx.round == 3 and HOLD.exists():
            HOLD.with_name("held").touch()
            while HOLD.exists():
                time.sleep(0.02)
        parameters["w"] += 1
        return umbel.Update(parameters)

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, {"recall": 0.5})

    def finished(self, parameters, ctx):
        (ctx.state_dir / "finished").write_text("")

app = App()
"""


def each_job(*releases: Path) -> pytest.MarkDecorator:
    jobs = [(release, file.stem) for release in releases for file in sorted(release.glob("manifests/*.yaml"))]
    return pytest.mark.parametrize(("release", "name"), jobs, ids=lambda value: Path(value).name)


def recorded(release: Path, name: str) -> dict[str, Any]:
    return dict(json.loads(gzip.decompress((release / "custom-resources.json.gz").read_bytes()))[name])


def manifest_in(objects: Any) -> str:
    return str(next(obj for obj in objects if obj["kind"] == "ConfigMap")["data"]["job.json"])


def store_defaults(spec: dict[str, Any]) -> None:
    """Adds the defaults of the CRD of 0.10.0 that today's CRD lacks. The API server in memory stores none."""
    spec["rounds"] = {"total": 50, "timeoutSeconds": 600, **spec.get("rounds", {})}
    spec.setdefault("preflight", False)
    for step in spec.get("analysis", {}).get("steps", ()):
        step["glm"].setdefault("robust", False)


def upgraded(release: Path, name: str, state: str = "running") -> World:
    before = recorded(release, name)
    world = World()
    world.obj = before["job"]
    if release == RELEASE_0_10 and state != "applied again":
        store_defaults(world.obj["spec"])
    if state == "waiting":
        waiting = [entry for entry in world.status["conditions"] if entry["type"] == "Progressing"]
        world.obj["status"] = {"defaults": world.status["defaults"], "conditions": waiting}
    else:
        world.clients = before["clients"]
    if state in ("running", "applied again"):
        world.objects = {key(obj): obj for obj in before["objects"]}
    world.settle()
    return world


@pytest.mark.parametrize("state", ["running", "applied again", "restored", "waiting"])
@each_job(RELEASE_0_10, RELEASE_0_11)  # a stored job may outlive its release, since its image can be rebuilt
def test_the_server_and_the_agents_get_the_same_bytes(release: Path, name: str, state: str) -> None:
    before, world = recorded(release, name), upgraded(release, name, state)
    expected, found = {key(obj): obj for obj in before["objects"]}, dict(world.objects)
    if state in ("restored", "waiting"):  # the server starts anew, so its pod gets today's defaults
        (server,) = (obj for obj in before["objects"] if obj["kind"] == "StatefulSet")
        server["metadata"]["annotations"][pod_defaults.MARKER] = pod_defaults.CURRENT
        expected[key(server)] = pod_defaults.add_to_template(server)
    if release == RELEASE_0_10:
        (policy,) = (obj for obj in before["objects"] if obj["kind"] == "NetworkPolicy")
        (metrics,) = (rule for rule in policy["spec"]["ingress"] if rule["ports"][0]["port"] == 9090)
        metrics["from"] = [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "umbel-system"}}}]
        assert found[key(policy)]["spec"] == policy["spec"], "only the metrics are closed"
        found[key(policy)] = policy
    assert found == expected
    assert {name: it["spec"] for name, it in world.clients.items()} == {
        name: it["spec"] for name, it in before["clients"].items()
    }
    digests = {name: request_of(federatedclient.read(it)).fingerprint for name, it in world.clients.items()}
    assert digests == before["approved"]
    assert (world.deleted, world.status["defaults"]) == ([], DEFAULTS[release.name])


@each_job(*SUPPORTED)
def test_the_running_server_gets_the_same_edits(release: Path, name: str) -> None:
    world = upgraded(release, name)
    stateful_set = next(obj for obj in world.objects.values() if obj["kind"] == "StatefulSet")
    world.do(Apply(stateful_set))  # which gives it a pod
    world.serve()
    world.settle()
    assert world.instructions is not None
    assert {"total": world.instructions.total, "timeouts": world.instructions.timeouts} == recorded(release, name)[
        "instructions"
    ]


def test_todays_server_reads_the_manifest_of_such_a_job_with_its_defaults(tmp_path: Path) -> None:
    """An analysis that has waited gets today's stock image, and a tag may point to another image by now."""
    (tmp_path / "job.json").write_text(manifest_in(recorded(RELEASE_0_10, "script")["objects"]))
    spec = read_job(tmp_path / "job.json", tmp_path / "state", has_operator=True).spec
    assert (spec.rounds.total, spec.rounds.has_total, spec.preflight) == (50, True, False)
    assert [metric.mean for metric in spec.metrics if metric.name == "recall"] == [True]


@pytest.mark.parametrize("name", ["adaptive", "masks"])
def test_a_job_of_0_11_keeps_the_default_rate_of_its_adaptive_strategy(name: str, tmp_path: Path) -> None:
    written = json.loads(manifest_in(recorded(RELEASE_0_11, name)["objects"]))["spec"]["strategy"]["parameters"]
    assert written["serverLearningRate"] == 0.01
    (tmp_path / "job.json").write_text(manifest_in(upgraded(RELEASE_0_11, name).objects.values()))
    job = read_job(tmp_path / "job.json", tmp_path / "state", has_operator=True)
    assert job.defaults.release == "0.11"
    assert job.spec.strategy.parameters.items() >= written.items()


@files("hub-backup.json.gz")
def test_a_backup_is_restored_and_its_job_goes_on(file: Path, tmp_path: Path) -> None:
    """The backup has one silo that has joined, and the running job of the manifest `adaptive`."""
    (tmp_path / "hub.json").write_bytes(gzip.decompress(file.read_bytes()))
    backup, hub = content.read(tmp_path / "hub.json"), RebuiltHub(meta={"name": "other"})
    hub.add(silo("hospital-a"))
    asyncio.run(hub.restore(backup))
    assert hub.one("Secret", "umbel-ca")["data"] == backup.authority["data"]
    assert hub.one("Secret", "umbel-join")["data"] == backup.invitations["hospital-a"]["data"]
    world = World()
    world.obj = hub.one("FederatedJob", "digits")
    world.obj["metadata"] |= {"uid": "restored", "generation": 1}
    world.settle()
    before = recorded(file.parent, "adaptive")
    assert manifest_in(world.objects.values()) == manifest_in(before["objects"])
    digests = {name: request_of(federatedclient.read(it)).fingerprint for name, it in world.clients.items()}
    assert digests == before["approved"]


def test_a_server_that_is_started_by_hand_takes_the_defaults_of_its_checkpoints(tmp_path: Path) -> None:
    run = unpacked(RELEASE_0_10 / "stopped-run-with-results-plain-metric.tar.gz", tmp_path)
    resumed, new = (
        read_job(tmp_path / "job/job.yaml", state, has_operator=False) for state in (run / "server/state", run)
    )
    assert (resumed.spec.rounds.total, resumed.spec.rounds.has_total, new.spec.rounds.has_total) == (50, True, False)


@pytest.mark.process
@each()
def test_a_new_job_waits_for_an_image_of_today_although_it_sets_every_changed_field(
    release: Path, tmp_path: Path
) -> None:
    world = started(rounds={"total": 3, "timeoutSeconds": 600}, preflight=False)
    (tmp_path / "job.json").write_text(manifest_in(world.objects.values()))
    pki.Authority.create(tmp_path / "ca").issue(tmp_path / "tls", pki.server_id(pki.TRUST_DOMAIN, "default", "digits"))
    options = ["--job", "job.json", "--state", "state", "--tls", "tls", "--uid", "1", "--listen", "grpcs://127.0.0.1:0"]
    environment = {"PYTHONPATH": str(taken_from(release, "runtime", tmp_path))}
    command = [sys.executable, "-m", "umbel", "server", *options]
    server = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True, check=False)
    world.ends(server.returncode, server.stderr)
    world.settle()
    assert (world.replicas, world.said("Progressing")) == (0, ("False", "VersionMismatch")), server.stderr
    assert "spec.app.image is older than 0.12, which a new job needs" in world.condition("Progressing")["message"]
    assert not world.has("Failed")


@pytest.mark.process
@each()
def test_a_server_of_the_release_is_killed_after_the_upgrade_and_the_job_completes(
    release: Path, tmp_path: Path
) -> None:
    manifest, hold = tmp_path / "job.yaml", tmp_path / "hold"
    manifest.write_text(manifest_in(recorded(release, "client")["objects"]))
    (tmp_path / "client.py").write_text(CLIENT)
    hold.touch()
    parties = ("server", "hospital-a", "hospital-b", "hospital-c")
    with harness.processes() as processes:
        old = taken_from(release, "runtime", tmp_path)
        federation = Federation(processes, tmp_path, tmp_path, dict.fromkeys(parties, old))
        federation.start()
        federation.join()
        harness.wait_for((tmp_path / "held").exists, "round 3")
        manifest.write_text(manifest_in(upgraded(release, "client").objects.values()))
        federation.kill_and_restart_server()
        hold.unlink()
        result = federation.result()
    assert (result.status["phase"], result.status["epoch"]) == ("Complete", 2)
    assert result.models["hospital-a"]["w"].tolist() == [50]
    assert result.history[-1]["evaluate"] == {"recall": 0.5}
