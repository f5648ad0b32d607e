"""Everything in namespaces as a platform team has them: Pod Security `restricted`, a quota, and a required label. One
silo keeps its data on a share that another department also uses."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from cluster.data import keep_data
from cluster.two_clusters import TROUBLED
from clusters import borrowed
from umbel_cluster import charts
from umbel_cluster.cluster import Cluster
from umbel_cluster.tools import ClusterError

from .installed import HUB, SILOS, SYSTEM, UMBEL, Installed, at_once

pytestmark = pytest.mark.cluster

NAMESPACES = (SYSTEM, "default", *SILOS)
SHARING, SHARE = SILOS[0], "strict-share"
QUOTA = "--hard=requests.cpu=50,requests.memory=100Gi,limits.cpu=50,limits.memory=100Gi"
POLICY = f"""
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{name: team-label}}
spec:
  matchConstraints:
    resourceRules: [{{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}}]
  validations: [{{expression: "has(object.metadata.labels) && 'team' in object.metadata.labels", message: no team}}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{name: team-label}}
spec:
  policyName: team-label
  validationActions: [Deny]
  matchResources:
    namespaceSelector:
      matchExpressions: [{{key: kubernetes.io/metadata.name, operator: In, values: {json.dumps(NAMESPACES)}}}]
"""
HUB_VALUES = ("--set=podLabels.team=fl,servers.podLabels.team=fl",)
SILO_VALUES = ("--set=podLabels.team=fl,site.pods.labels.team=fl",)


@pytest.fixture
def strict(cluster_a: Cluster, tmp_path: Path) -> Iterator[Installed]:
    try:
        with borrowed(cluster_a, TROUBLED):
            cluster_a.kubectl("apply", "-f", "-", input=POLICY)
            for namespace in NAMESPACES:
                if namespace != "default":
                    made = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}
                    cluster_a.kubectl("apply", "--server-side", "-f", "-", input=json.dumps(made))
                cluster_a.kubectl("create", "quota", "strict", "-n", namespace, QUOTA)
            yield Installed(cluster_a, tmp_path)
    finally:
        cluster_a.kubectl("delete", "--ignore-not-found", "-f", "-", input=POLICY)
        cluster_a.kubectl("delete", "--ignore-not-found", "--wait=false", "quota/strict", f"pv/{SHARE}")


def install_silo(strict: Installed, silo: str, sub_path: str = "scans/wrad.csv") -> None:
    dataset = "site.datasets.digits-1-of-10"
    data = [f"--set={dataset}.volumeClaim={SHARE},{dataset}.subPath={sub_path}"] if silo == SHARING else []
    strict.install_silo(silo, *SILO_VALUES, *data)


def owners_and_modes(folder: Path) -> dict[Path, tuple[int, int, int]]:
    return {path: ((it := path.stat()).st_uid, it.st_gid, it.st_mode) for path in (folder, *folder.rglob("*"))}


def apply_rendered_hook(strict: Installed, chart: Path, release: str, namespace: str, *values: str) -> None:
    """Applies the uninstall hook as kustomize builds it from `helm template`, and waits for its end."""
    shown = "--show-only=templates/uninstall.yaml"
    hook = charts.rendered(chart, shown, *values, release=release, namespace=namespace)
    (strict.folder / "hook.yaml").write_text(yaml.safe_dump_all(hook))
    (strict.folder / "kustomization.yaml").write_text("resources: [hook.yaml]\n")
    strict.kubectl("apply", "-k", str(strict.folder))
    job = (f"job/{hook[-1]['metadata']['name']}", "-n", namespace)
    strict.until(lambda: strict.kubectl("get", *job, "-o", "jsonpath={.status.succeeded}"), "the hook's end")
    assert "nothing was removed" in strict.kubectl("logs", *job)


def test_a_federation_runs_and_harms_nothing(strict: Installed, tmp_path: Path) -> None:
    keep_data(strict.node, SHARING, SHARE, "scans/ward.csv", "1,2")
    share = strict.node.folder / "volumes" / SHARE
    (share / "payroll").mkdir(0o700)
    before = owners_and_modes(share)
    strict.install_hub(*HUB_VALUES)
    with pytest.raises(ClusterError, match="no team"):
        strict.kubectl("run", "unlabeled", "--image=none", "--dry-run=server", "-n", SHARING)
    at_once(lambda silo: install_silo(strict, silo))

    strict.apply_endless_job("strict")
    waiting = f"{SHARING}: DataMissing"
    strict.until(lambda: waiting in strict.condition("strict", "SilosReady").get("message", ""), "the mistyped path")
    install_silo(strict, SHARING, "scans/ward.csv")
    strict.until(lambda: strict.round("strict") >= 1, "a round")
    client = strict.kubectl("get", "deploy", "-n", SHARING, "-l", "umbel.dev/job=strict", "-o", "name").strip()
    assert strict.kubectl("exec", client, "-n", SHARING, "--", "cat", "/data", "/run/umbel/data/ward.csv") == "1,21,2"

    apply_rendered_hook(strict, charts.HUB, HUB, SYSTEM, *HUB_VALUES, "--set=crds.keep=false")
    own = f"--set=site.silo={SHARING},hub.existingSecret=umbel-silo-agent-hub"
    apply_rendered_hook(strict, charts.SILO, "umbel-silo", SHARING, *SILO_VALUES, own)
    reached = strict.round("strict")
    strict.until(lambda: strict.round("strict") > reached, "a round after the hooks")

    strict.kubectl("patch", "fj", "strict", "--type=merge", "-p", '{"spec": {"rounds": {"total": 1}}}')
    strict.until(lambda: strict.condition("strict", "Complete").get("status") == "True", "the end of the job")
    assert strict.job("strict")["status"]["silos"]["summary"] == "3/3"
    strict.until(lambda: not strict.items("pod", "-l", "umbel.dev/job=strict"), "the server's end")
    fetch = [UMBEL, "model", "get", "strict", "-n", "default", "--kubeconfig", strict.node.kubeconfig]
    subprocess.run(fetch, cwd=tmp_path, check=True)
    assert (tmp_path / "strict.safetensors").exists()

    strict.helm("uninstall", "umbel-silo", "-n", SHARING)
    assert not strict.items("deploy", "-n", SHARING), "under Helm the hook does its work"
    assert owners_and_modes(share) == before
