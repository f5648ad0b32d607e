"""Installs the demo's hub and silos with Umbel's charts. Each silo holds one season of the tutorial's penguins."""

import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from umbel_cluster import charts
from umbel_cluster.tools import CHECKOUT

from .ownership import HUB, JOBS, SILOS, has_release, install_chart
from .publishing import Images
from .target import PULL_SECRET, Kubernetes, Object, Registry, condition, new_object, restricted_pod
from .waiting import rolled_out, wait

TABLE = "penguins.csv"
# The silos are in the hub's cluster, so the entrance needs no public address.
ENTRANCE_HOST = f"umbel-entrance.{HUB}.svc"
ENTRANCE = {"url": f"https://{ENTRANCE_HOST}", "type": "ClusterIP"}
NETWORK_POLICY = {"metricsNamespaces": {"kubernetes.io/metadata.name": JOBS}}  # the demo's Prometheus runs there


def install_hub(kube: Kubernetes, registry: Registry, images: Images) -> None:
    values: Object = {"crds": {"keep": False}, "entrance": ENTRANCE, "networkPolicy": NETWORK_POLICY}
    if not registry.release:
        values["analysisImage"] = images["analysis"]
    install_chart(kube, registry.locate_chart(charts.HUB), HUB, _control_image(registry, images) | values)
    wait(kube, "the hub's operator", lambda: rolled_out(kube, HUB, "umbel-operator"))
    wait(kube, "the hub's entrance", lambda: rolled_out(kube, HUB, "umbel-entrance"))


def entrance_address(kube: Kubernetes) -> str:
    """Returns the address of the entrance inside the cluster."""
    (service,) = kube.get("service", "umbel-entrance", f"--namespace={HUB}")
    return str(service["spec"]["clusterIP"])


def install_silos(kube: Kubernetes, registry: Registry, images: Images) -> None:
    with tempfile.TemporaryDirectory() as temporary, ThreadPoolExecutor() as pool:
        folder = Path(temporary)
        subprocess.run([sys.executable, CHECKOUT / "examples/analysis/data.py", "penguins", folder], check=True)
        for installed in [pool.submit(_install_silo, kube, registry, images, silo, folder) for silo in SILOS]:
            installed.result()
    wait(kube, "the silos", lambda: sum(bool(condition(silo, "Ready")) for silo in kube.get("silos", *SILOS)) == 3)
    wait(kube, "the silos' tables", lambda: all(_has_table(kube, namespace) for namespace in SILOS.values()))


def site_file(registry: Registry, silo: str, table: str) -> Object:
    """Returns the site file of a silo that offers all columns of this CSV text, and approves the demo's images."""
    allowed = [f"{registry.prefix}/*", *([f"{registry.release}/umbel-analysis@*"] if registry.release else [])]
    policy = {"approval": "Auto", "images": allowed, "namespaces": [JOBS]}
    anything = {"clients": ["*"], "scripts": ["*"], "jobs": ["*"]}
    offer = {"columns": table.partition("\n")[0].split(",")}
    dataset = {"volumeClaim": "tables", "subPath": TABLE, "table": offer}
    return {
        "silo": silo,
        "policy": policy | anything | {"shareExceptions": True},
        "datasets": {silo.replace("silo", "season"): dataset},
        **({"pods": {"imagePullSecrets": [PULL_SECRET]}} if registry.login else {}),
    }


def _install_silo(kube: Kubernetes, registry: Registry, images: Images, silo: str, folder: Path) -> None:
    namespace, table = SILOS[silo], (folder / f"{silo.removeprefix('silo-')}.csv").read_text()
    _copy_table(kube, registry, images, namespace, table)
    values = _control_image(registry, images) | {
        "site": site_file(registry, silo, table),
        "networkPolicy": NETWORK_POLICY,
    }
    # Another invitation would revoke the key of a silo that has joined.
    if not (has_release(kube, namespace) and any(condition(found, "Joined") for found in kube.get("silos", silo))):
        values["join"] = {"bundle": kube.umbel("silo", "invite", silo)}
    install_chart(kube, registry.locate_chart(charts.SILO), namespace, values, "--reset-then-reuse-values")


def _control_image(registry: Registry, images: Images) -> Object:
    if registry.release:  # its charts name its images
        return {"imagePullSecrets": registry.pull_secrets}
    repository, _, digest = images["control"].partition("@")
    return {"image": {"repository": repository, "digest": digest}, "imagePullSecrets": registry.pull_secrets}


def _copy_table(kube: Kubernetes, registry: Registry, images: Images, namespace: str, table: str) -> None:
    """Starts a Job that writes the table to a new volume, which works in any cluster with a StorageClass."""
    if _has_table(kube, namespace):
        return
    kube.kubectl("delete", "job", "copy-table", f"--namespace={namespace}", "--ignore-not-found")
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    container = {"name": "copy", "image": images["control"], "command": ["cp", f"/source/{TABLE}", "/tables/"]}
    volumes = {"source": {"configMap": {"name": "table"}}, "tables": {"persistentVolumeClaim": {"claimName": "tables"}}}
    pod = restricted_pod(registry, container, volumes) | {"restartPolicy": "OnFailure"}
    kube.apply(
        new_object("v1", "ConfigMap", "table", namespace, data={TABLE: table}),
        new_object("v1", "PersistentVolumeClaim", "tables", namespace, spec=claim),
        new_object("batch/v1", "Job", "copy-table", namespace, spec={"template": {"spec": pod}}),
    )


def _has_table(kube: Kubernetes, namespace: str) -> bool:
    return any(condition(job, "Complete") for job in kube.get("job", "copy-table", f"--namespace={namespace}"))
