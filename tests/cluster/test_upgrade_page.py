"""The commands of the page "Upgrading", typed as they stand there, while a job of the last release runs.

Both releases come from their own `make release`. One hospital is on Kubernetes, and the other runs podman as an
ordinary user. The job needs both in each round.
"""

import contextlib
import json
import re
import shutil
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import yaml
from clusters import running
from process.harness import wait_for
from released.releases import PREVIOUS, taken_from
from safetensors.numpy import load_file
from umbel_cluster import images
from umbel_cluster.cluster import Cluster

from .people import ADDRESS, PATIENCE, Terminal, assign_address, hospital, hub_machine, network_beside, write_rows
from .registry import Registry
from .release import publish, published
from .two_clusters import ROOT

pytestmark = pytest.mark.cluster

PAGE = (ROOT / "docs/upgrading.md").read_text("utf-8")
JOB = "/apis/umbel.dev/v1alpha1/namespaces/default/federatedjobs/study"
HOSPITALS = ("hospital-a", "hospital-b")
# A round adds the mean of the two silos' steps, which is 2. Without one of them, it would add 1 or 3.
SCRIPT = """\
import os
import sys
import time

import numpy as np

from umbel import script

step = 1 if os.path.isfile(sys.argv[2]) else 3
model = {"sum": np.zeros(1), "rounds": np.zeros(1)}
for _ in script.rounds(range(100_000), model, examples=20):
    time.sleep(1)
    model["sum"] += step
    model["rounds"] += 1
    script.exchange()
    script.report(20, loss=1.0)
"""


@dataclass(frozen=True)
class Federation:
    """``hub`` is also the terminal of `hospital-b`, which shares that cluster. ``machine`` is that of `hospital-a`."""

    registry: Registry
    node: Cluster
    hub: Terminal
    machine: Terminal

    def count_rounds(self) -> int:
        return int((self.node.client.find(JOB) or {}).get("status", {}).get("round", {}).get("number", 0))

    def check(self, hub: str, agents: str) -> None:
        """The page's last step: every silo is listed, and the job has new rounds."""
        charts = json.loads(self.hub.type("helm list -A -o json"))
        assert {chart["name"]: chart["app_version"] for chart in charts} == {"umbel": hub, "umbel-silo": agents}
        listing = on_page("umbel silo list")
        wait_for(lambda: self.hub.type(listing).count(agents) == len(HOSPITALS), f"agents of {agents}", PATIENCE)
        before = self.count_rounds()
        wait_for(lambda: self.count_rounds() > before + 2, "new rounds", PATIENCE)
        assert "Training" in self.hub.type(on_page("umbel status JOB").replace("JOB", "study"))

    def list_pods(self) -> list[tuple[str, int]]:
        """Returns the job's pods, each with its number of restarts."""
        pods = json.loads(self.hub.type("kubectl get pod -A -l umbel.dev/job=study -o json"))["items"]
        return [(pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]) for pod in pods]

    def install_on_machine(self, version: str) -> None:
        install = on_page("uv tool install").replace(images.VERSION, version)
        self.machine.online.type(f"cd $WHEELS && {install}")
        assert "connected to the hub" in self.machine.type(on_page("umbel agent service"))


def on_page(beginning: str) -> str:
    """Returns the first command that begins like this, from a code block or from the text."""
    return re.findall(rf"(?:^\$ |`)({re.escape(beginning)}[^`\n]*)", PAGE, re.MULTILINE)[0]


@pytest.fixture
def sources(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return taken_from(PREVIOUS, ".", tmp_path_factory.mktemp("previous"))


@pytest.fixture
def federation(sources: Path, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Federation]:
    """The last release, installed as its manual says."""
    with contextlib.ExitStack() as stack:
        registry = stack.enter_context(published(tmp_path_factory.mktemp("release"), sources))
        public = registry.without_password()
        node = stack.enter_context(running("upgrade"))
        stack.enter_context(public.served_in(node))
        hub = hub_machine(tmp_path, public, node, "pip install $WHEELS/*.whl")
        install = "helm install umbel oci://$REGISTRY/charts/umbel-hub -n umbel-system --create-namespace --wait"
        with hub.meanwhile(f"{install} --set entrance.url=https://{ADDRESS}:8443,entrance.type=LoadBalancer") as helm:
            assign_address(node, helm)
        for name in HOSPITALS:
            hub.type(f"umbel silo invite {name} -o {name}.bundle")

        home = tmp_path_factory.mktemp("h")
        shutil.copy(tmp_path / "hospital-a.bundle", home)
        network = stack.enter_context(network_beside(node, 0))
        install = "uv tool install --python 3.14 $WHEELS/umbel-*.whl --with $WHEELS/umbel_operator-*.whl"
        machine = stack.enter_context(hospital(home, public, network, write_rows(tmp_path / "rows.csv", 0), install))
        machine.type(
            'umbel agent join hospital-a.bundle --data rows=/srv/rows.csv --images "$REGISTRY/study@*" --start'
        )
        install_silo(hub, registry)
        yield Federation(registry, node, hub, machine)


def install_silo(hub: Terminal, registry: Registry) -> None:
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "rows"}}
    claim["spec"] = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    policy = {"approval": "Auto", "images": [f"{registry.host}/fl/study@*"]}
    policy |= {field: ["*"] for field in ("clients", "scripts", "namespaces", "jobs")}
    site = {"silo": "hospital-b", "policy": policy, "datasets": {"rows": {"volumeClaim": "rows"}}}
    (hub.folder / "claim.yaml").write_text(yaml.safe_dump(claim))
    (hub.folder / "site.yaml").write_text(yaml.safe_dump({"site": site}))
    hub.type("kubectl create namespace umbel && kubectl apply -n umbel -f claim.yaml")
    chart = "oci://$REGISTRY/charts/umbel-silo"
    hub.type(f"helm install umbel-silo {chart} -n umbel -f site.yaml --set-file join.bundle=hospital-b.bundle --wait")


def start_job(federation: Federation) -> None:
    hub, machine = federation.hub, federation.machine
    (study := hub.folder / "study").mkdir()
    (study / "train.py").write_text(SCRIPT)
    hub.type("umbel new --script study/train.py")
    write_rows(study / "sample.csv", 9)
    job = yaml.safe_load((study / "job.yaml").read_text())
    job["spec"]["silos"] = [{"name": name, "dataset": "rows"} for name in HOSPITALS]
    job["spec"] |= {"rounds": {"quorum": 2}, "privacy": {"minCohort": 2, "allowSmallCohort": True}}
    (study / "job.yaml").write_text(yaml.safe_dump(job))
    hub.type("umbel submit study --push $REGISTRY/study --no-wait")
    wait_for(lambda: "study" in machine.type("umbel agent pending"), "the request", PATIENCE)
    machine.type("umbel agent approve study")


def test_a_job_runs_through_the_upgrade_and_the_rollback(federation: Federation, sources: Path) -> None:
    hub, dist = federation.hub, federation.registry.folder / "dist"
    old, new = yaml.safe_load((sources / "helm/umbel-hub/Chart.yaml").read_text())["appVersion"], images.VERSION
    start_job(federation)
    federation.check(hub=old, agents=old)
    pods = federation.list_pods()
    assert len(pods) == 2, "the server, and the client of hospital-b"

    hub.type(on_page("umbel hub backup"))
    publish(federation.registry)
    replace(hub.online, folder=ROOT).type(on_page("pip install"))
    assert "2 Ready" in hub.type(on_page("umbel hub status"))
    hub.type(on_page("helm upgrade umbel "))
    assert "the versions of agents and jobs: good" in hub.type(on_page("umbel hub check"))
    federation.check(hub=new, agents=old)
    hub.type(on_page("helm upgrade umbel-silo"))
    shutil.copytree(dist, federation.machine.folder / "wheels", dirs_exist_ok=True)
    federation.install_on_machine(new)
    federation.check(hub=new, agents=new)

    federation.install_on_machine(old)
    for release in ("umbel-silo", "umbel"):
        history = json.loads(hub.type(f"{on_page(f'helm history {release} ')} -o json"))
        revision = max(entry["revision"] for entry in history if entry["app_version"] == old)
        hub.type(on_page(f"helm rollback {release} ").replace("REVISION", str(revision)))
    hub.online.type(f"pip install $WHEELS/*-{old}-*.whl")
    federation.check(hub=old, agents=old)

    assert federation.list_pods() == pods
    hub.type("umbel model get study -o model.safetensors")
    model = load_file(hub.folder / "model.safetensors")
    assert model["sum"] == 2 * model["rounds"] > 0
