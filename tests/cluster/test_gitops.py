"""A federation that is run from Git, with the files and commands of docs/hub/gitops.md, in a cluster that requires a
label. Argo CD is imitated. After the invitation, no `umbel` command changes anything."""

import hashlib
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml
from charts.argocd import LAYOUT, ArgoCD, Object, health
from charts.installed import Installed
from clusters import borrowed
from docs.text import ROOT, blocks
from safetensors.numpy import load_file
from umbel_cluster import archives, images
from umbel_cluster.cluster import Cluster
from umbel_cluster.rest import UMBEL
from umbel_cluster.tools import built

from .endless_job import ENDLESS

pytestmark = pytest.mark.cluster

COUNTING = Path(__file__).with_name("counting")
POLICY = Path(__file__).with_name("required-label.yaml")
SILO_NAMESPACE = "umbel"
DENIALS = re.compile(r'^apiserver_validating_admission_policy_check_total\{.*"deny".*"required-label".*\} (\d+)$', re.M)


class Platform(Installed):
    """A cluster with Argo CD. ``folder`` is the Git repository."""

    def __init__(self, node: Cluster, folder: Path) -> None:
        super().__init__(node, folder)
        shutil.copytree(LAYOUT, folder, dirs_exist_ok=True)
        self.argocd = ArgoCD(node, folder)
        self.image = archives.named(images.example(COUNTING))[1]

    @contextmanager
    def editing(self, file: str) -> Iterator[Object]:
        content = yaml.safe_load((self.folder / file).read_text())
        yield content
        (self.folder / file).write_text(yaml.safe_dump(content))

    def run_from_guide(self, beginning: str) -> str:
        """Runs the guide's console block that contains this command, except for the creation of Applications."""
        guide = [block.text for block in blocks("console") if block.page == ROOT / "docs/hub/gitops.md"]
        (text,) = [text for text in guide if f"$ {beginning}" in text]
        script = re.sub(r"(?m)^\$ (kubectl apply -f \S+/application.*)?", "", text)
        path = os.pathsep.join(map(str, (built("kubernetes"), ROOT / ".venv/bin", os.environ["PATH"])))
        environment = {**os.environ, "PATH": path, "KUBECONFIG": str(self.node.kubeconfig)}
        command = ["bash", "-euo", "pipefail", "-c", script]
        done = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True)
        assert done.returncode == 0, f"{script}\n{done.stdout}\n{done.stderr}\n{self.story()}"
        return done.stdout

    def job(self, name: str) -> Object:
        return self.node.client.find(f"{UMBEL}/namespaces/research/federatedjobs/{name}") or {}

    def silo(self) -> Object:
        return self.node.client.find(f"{UMBEL}/silos/hospital-a") or {}

    def in_silo(self, resource: str, selector: str) -> list[Object]:
        return self.node.client.listed(f"/api/v1/namespaces/{SILO_NAMESPACE}/{resource}", selector)

    def commit_job(self, name: str, config: Object, **spec: Any) -> None:
        """Replaces the job in Git."""
        with self.editing("hub/jobs/digits.yaml") as job:
            job["metadata"]["name"] = name
            job["spec"].pop("continueFrom", None)
            job["spec"]["app"] = {"image": self.image, "client": "counting:app", "config": config}
            job["spec"].update(spec, model={"localParameters": ["private"]})
        self.argocd.sync("umbel-jobs")

    def commit_approval(self, name: str) -> None:
        """Adds the entry from the agent's log to the site file."""
        self.until(lambda: self.condition(name, "Progressing").get("reason") == "WaitingForApproval", "the request")
        assert health(self.job(name))[0] == "Progressing"
        assert not self.in_silo("pods", f"umbel.dev/job={name}")
        entry = re.compile(rf"\{{job: \S*{name}, digest: [^}}]+\}}")
        found = self.until(lambda: entry.search(self.agent_log()), "the entry in the agent's log")
        assert found[0] in self.umbel("agent", "show", name)
        with self.editing("silo/values.yaml") as values:
            values["site"]["policy"]["approvedRequests"].append(yaml.safe_load(found[0]))
        self.argocd.sync("umbel-silo")

    def agent_log(self) -> str:
        return self.kubectl("logs", "-n", SILO_NAMESPACE, "deployment/umbel-silo-agent")

    def denials(self) -> int:
        return sum(map(int, DENIALS.findall(self.kubectl("get", "--raw", "/metrics"))))

    def story(self) -> str:
        return f"{super().story()}\n{self.kubectl('get', 'fj,fc,silo', '-A', '-o', 'jsonpath={.items[*].status}')}"


@pytest.fixture
def platform(cluster_a: Cluster, tmp_path: Path) -> Iterator[Platform]:
    unlabeled = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "unlabeled"}}
    probe = "/api/v1/namespaces/default/configmaps?dryRun=All"
    with borrowed(cluster_a, COUNTING):
        platform = Platform(cluster_a, tmp_path)
        cluster_a.kubectl("apply", "-f", str(POLICY))
        try:
            platform.until(lambda: cluster_a.client.status("POST", probe, unlabeled) == 422, "the policy is enforced")
            yield platform
        finally:
            cluster_a.kubectl("delete", "-f", str(POLICY))


def test_a_federation_runs_from_git(platform: Platform) -> None:
    denials_of_probes = platform.denials()
    assert denials_of_probes > 0
    install(platform)
    continue_a_running_job(platform)
    fetch_the_model(platform)
    leave_during_a_job(platform)
    assert platform.denials() == denials_of_probes


def install(platform: Platform) -> None:
    with platform.editing("hub/values.yaml") as values:
        values["entrance"] = {"url": "https://umbel-entrance.umbel-system.svc", "type": "ClusterIP"}
    with platform.editing("silo/values.yaml") as values:
        values["site"]["policy"]["images"] = ["registry.local/*"]
    platform.run_from_guide("kubectl apply -f hub/namespaces.yaml")
    platform.argocd.sync("umbel")
    platform.kubectl("wait", "deployment", "--all", "-n", "umbel-system", "--for=condition=Available", "--timeout=110s")
    platform.argocd.sync("umbel-silos")
    platform.run_from_guide("umbel silo invite")
    platform.run_from_guide("kubectl apply -f silo/namespace.yaml")
    platform.argocd.sync("umbel-silo")
    platform.until(lambda: health(platform.silo())[0] == "Healthy", "the silo has joined")


def continue_a_running_job(platform: Platform) -> None:
    platform.commit_job("digits", {"step": 1, "hangsInRound": 4}, rounds={"total": 30, "timeoutSeconds": 3600})
    platform.commit_approval("digits")
    platform.until(lambda: platform.job("digits")["status"].get("model", {}).get("round") == 3, "three rounds")
    assert health(platform.job("digits"))[0] == "Healthy"

    platform.commit_job("digits-2", {"step": 1000}, rounds={"total": 5}, continueFrom="digits")
    platform.commit_approval("digits-2")
    platform.until(lambda: platform.condition("digits-2", "Complete"), "the end of the second job")
    assert not platform.job("digits")
    assert health(platform.job("digits-2"))[0] == "Healthy"


def fetch_the_model(platform: Platform) -> None:
    template = platform.folder / "hub/reader-pod.tmpl"
    template.write_text(template.read_text().replace("registry.example.org/fl/umbel-control:VERSION", images.CONTROL))
    printed = platform.run_from_guide("kubectl get fj digits-2")
    assert "model.safetensors: OK" in printed
    file = platform.folder / "model.safetensors"
    digest = f"sha256:{hashlib.sha256(file.read_bytes()).hexdigest()}"
    assert platform.job("digits-2")["status"]["model"]["digest"] == digest
    model = load_file(file)
    assert model["sum"] == [3 * 1 + 2 * 1000]  # three rounds of the first job, and two of the second
    assert model["shown"] == [5]  # the silo has kept its private state


def leave_during_a_job(platform: Platform) -> None:
    platform.commit_job("endless", {"step": 1}, rounds={"total": ENDLESS})
    platform.commit_approval("endless")
    platform.until(lambda: platform.round("endless") >= 2, "training")
    selector = "umbel.dev/job=endless"
    (client,) = platform.in_silo("pods", selector)
    processes = platform.node.processes(SILO_NAMESPACE, client["metadata"]["name"])
    assert processes

    platform.argocd.delete("umbel-silo")
    platform.until(lambda: not platform.in_silo("pods", ""), "all pods of the silo are gone")
    assert not [pid for pid in processes if Path(f"/proc/{pid}").exists()]
    assert not platform.items("deployment", "-n", SILO_NAMESPACE)
    assert len(platform.in_silo("persistentvolumeclaims", selector)) == 1
    platform.until(lambda: health(platform.silo())[0] == "Degraded", "the hub reports the silent silo")
