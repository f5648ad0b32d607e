"""Pods as a backend: a real node, a hub and silos from the charts, and images from `umbel build`."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import yaml
from cluster.data import keep_data
from clusters import running
from commands import umbel, umbel_notes
from umbel_cluster import charts, images
from umbel_cluster.cluster import Cluster
from umbel_cluster.registry import Uploader
from umbel_demo.target import Registry
from umbel_demo.workspace import Workspace, read_kubeconfig

from umbel.job import load

from .backend import CODE, result_in
from .cache_keys import image_key
from .hub_backend import Hub
from .private import PACKAGES
from .table import PRIVATE_SCRIPT, SCRIPTS, TRAINER_PACKAGES, Object

AGENT = "umbel-silo-agent"
AGENT_PODS = "app.kubernetes.io/name=umbel-agent"
TORCH = ("torch", "transformers", "accelerate", "peft")  # one layer for all tests, so it is pushed and pulled once


class HubWithPods(Hub):
    """``environment``: a file with the variables under which buildah works here."""

    def __init__(self, node: Cluster, folder: Path, environment: Path) -> None:
        super().__init__(node, folder)
        self.node = node
        self.data = node.folder / "volumes"
        self._environment = environment
        self._images: dict[str, str] = {}  # by `image_key`

    def install_silo(self, silo: str, site: Object, rows: str = "") -> None:
        """Its namespace, and the volume with its rows.csv, are named like the silo."""
        self.node.kubectl("create", "namespace", silo)
        keep_data(self.node, silo, silo, "rows.csv", rows)
        bundle = umbel("silo", "invite", silo, "--kubeconfig", self.node.kubeconfig)
        values = self.folder / f"{silo}.yaml"
        values.write_text(yaml.safe_dump({"site": {"silo": silo, **site}, "join": {"bundle": bundle}}))
        options = ("-n", silo, "-f", values, f"--set=commonLabels.team={silo}")
        charts.helm("install", "umbel-silo", charts.SILO, *options, kubeconfig=self.node.kubeconfig)

    def ask_agent(self, silo: str, *words: str) -> str:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("XDG_STATE_HOME", str(self.folder))  # where the command notes what it has shown
            return umbel("agent", *words, "--kubeconfig", self.node.kubeconfig, "--namespace", silo)

    def time_totals(self, silo: str) -> str:
        return umbel_notes("agent", "metrics", self.name, "--kubeconfig", self.node.kubeconfig, "--namespace", silo)

    def stop_agent(self, silo: str) -> None:
        self.node.kubectl("scale", "deployment", AGENT, "--replicas=0", "-n", silo)
        self.until(lambda: not self._pods(silo, AGENT_PODS), "the agent's end")

    def start_agent(self, silo: str) -> None:
        self.node.kubectl("scale", "deployment", AGENT, "--replicas=1", "-n", silo)

    def uninstall_agent(self, silo: str) -> None:
        """Runs the command of the chart's hook, and puts back the membership that it deletes."""
        deployment = json.loads(self.node.kubectl("get", "deployment", AGENT, "-n", silo, "-o", "json"))
        arguments = deployment["spec"]["template"]["spec"]["containers"][0]["args"]
        (name,) = (word.removeprefix("--hub-secret=") for word in arguments if word.startswith("--hub-secret="))
        membership = json.loads(self.node.kubectl("get", "secret", name, "-n", silo, "-o", "json"))
        self.ask_agent(silo, "uninstall", f"--deployment={AGENT}", f"--pods={AGENT_PODS}", f"--hub-secret={name}")
        for field in ("uid", "resourceVersion"):
            del membership["metadata"][field]
        self.node.kubectl("create", "--filename=-", input=json.dumps(membership))

    def damage_record(self, silo: str) -> None:
        label = f"umbel.dev/audit-record={silo}"
        parts = self.node.kubectl("get", "secrets", "-n", silo, "-l", label, "-o", "name").split()
        name = f"umbel-audit-{silo}.{len(parts) + 1}"
        self.node.kubectl("create", "secret", "generic", name, "-n", silo, "--from-literal=entries.jsonl=damaged")
        self.node.kubectl("label", "secret", name, "-n", silo, label)

    def set_policy(self, silo: str, key: str, value: object) -> None:
        self.start_agent(silo)  # Helm refuses to undo another's change of the replicas
        options = ("--reuse-values", f"--set-json=site.policy.{key}={json.dumps(value)}", "--wait")
        charts.helm("upgrade", "umbel-silo", charts.SILO, "-n", silo, *options, kubeconfig=self.node.kubeconfig)

    def runs_client(self, silo: str) -> bool:
        return bool(self._pods(silo, f"umbel.dev/job={self.name}"))

    def _pods(self, silo: str, selector: str) -> list[Object]:
        return self.node.client.listed(f"/api/v1/namespaces/{silo}/pods", selector)

    def await_silos(self) -> None:
        self.node.kubectl("wait", "silos", "--all", "--for=condition=Ready", "--timeout=240s", seconds=250)

    def build(self, job: Path, frameworks: Sequence[str] = ()) -> str:
        """Runs `umbel build` in the job's folder, and returns the image.

        Args:
            frameworks: Packages that the base image provides from a cached layer, so that pip finds them installed.
        """
        command = f'. {self._environment} && umbel build . --push "$REGISTRY/{job.name}" --plain-http --builder buildah'
        if frameworks:
            command += f" --base {images.client_with(frameworks)}"
        done = subprocess.run(["sh", "-c", command], cwd=job, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr[-4000:]
        image = str(load(job / "job.yaml").spec.app.image)
        _pull(self.node, image)
        return image

    def submit(self, job: Path, out: Path) -> str:
        """Runs `umbel submit` as the author, and returns its output."""
        options = (
            f'--push "$REGISTRY/{job.name}" --plain-http --builder buildah --kubeconfig {self._author} --out {out}'
        )
        command = f". {self._environment} && umbel submit . {options}"
        done = subprocess.run(["sh", "-c", command], cwd=job, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr[-4000:] + self.story()
        return done.stdout

    def prepare(self, manifest: Object) -> None:
        app = manifest["spec"]["app"]
        if not app:  # an analysis gets the hub's image
            return
        key = image_key(manifest)
        if key not in self._images:
            job = shutil.copytree(CODE, self.folder / manifest["metadata"]["name"])
            (job / "job.yaml").write_text(yaml.safe_dump(manifest))
            (job / ".dockerignore").write_text("!decay.txt\n")  # with_rounds.py reads it
            if app.get("script") == SCRIPTS["trainer"]:  # the one journey that installs a framework as a user would
                (job / "requirements.txt").write_text("\n".join(TRAINER_PACKAGES))
            elif app.get("script") == PRIVATE_SCRIPT:
                (job / "requirements.txt").write_text("\n".join(PACKAGES))
            self._images[key] = self.build(job, frameworks=TORCH if app.get("script") == PRIVATE_SCRIPT else ())
        app["image"] = self._images[key]

    def start(self, manifest: Object) -> None:
        self.apply(manifest)

    def result(self) -> Any:
        out = self.folder / f"{self.name}.out"
        self.as_author("model", "get", self.name, "-o", out)
        return result_in(out / "result.json" if out.is_dir() else out)

    def fetch_files(self, silo: str) -> Path:
        new_folder = self.folder / f"{self.name}.files"
        umbel("agent", "files", self.name, "-o", new_folder, "--kubeconfig", self.node.kubeconfig, "--namespace", silo)
        return new_folder

    def signal_client(self, silo: str, number: signal.Signals) -> None:
        (pod,) = self.node.client.listed(f"/api/v1/namespaces/{silo}/pods", f"umbel.dev/job={self.name}")
        _kill(self.node.processes(silo, pod["metadata"]["name"], "client"), number)

    def kill_server(self) -> None:
        self.until(lambda: self.true_condition("ServerReady"), "the server")  # a silo may read its table earlier
        _kill(self.node.processes("default", f"{self.name}-server-0"))

    def delete_jobs(self) -> None:
        """Waits for their pods to end, since one of them could open the next journey's gate."""
        kinds = "pods,deployments,statefulsets,services,secrets,configmaps,pvc,networkpolicies,federatedclients"
        unlabeled = self.node.kubectl("get", kinds, "--all-namespaces", "--selector=umbel.dev/job,!team", "-o=name")
        super().delete_jobs()
        self.until(lambda: not self.node.client.listed("/api/v1/pods", "umbel.dev/job"), "the end of the pods")
        assert not unlabeled.strip(), "the charts' commonLabels are on every object of a job"

    def server_metrics(self) -> str:
        return self.node.client.text(f"/api/v1/namespaces/default/services/{self.name}-admin:9090/proxy/metrics")

    def story(self) -> str:
        pods = self.node.kubectl("get", "pods", "-A")
        log = self.node.kubectl("logs", "-n", self.silos[-1], f"-lumbel.dev/job={self.name}", "--ignore-errors")
        return "\n".join([super().story(), pods, log])


def _pull(node: Cluster, image: str) -> None:
    """Lets the kubelet pull an image. With a framework that takes minutes, which are not part of any job's time."""
    node.kubectl("run", "pull", f"--image={image}", "--restart=Never", "--command", "--", "python", "--version")
    node.kubectl("wait", "pod/pull", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=1200s", seconds=1210)
    node.kubectl("delete", "pod/pull")


def _kill(processes: list[int], number: signal.Signals = signal.SIGKILL) -> None:
    assert processes
    for pid in sorted(processes):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


@contextlib.contextmanager
def installed_hub(folder: Path) -> Iterator[HubWithPods]:
    workspace = Workspace(folder / "builder", "")
    client = images.client()  # before the node starts, which would slow the builds down
    analysis = images.analysis()
    control = images.control()
    with running("journeys") as node, contextlib.ExitStack() as stack:
        stack.callback(workspace.remove)
        registry = Registry(node.registry, plain_http=True)
        path = registry.prefix.partition("/")[2]
        uploader = Uploader(registry.address)
        uploader.push(client, f"{path}/umbel-client", images.VERSION)
        digest = uploader.push(analysis, f"{path}/umbel-analysis", images.VERSION)
        node.import_image(control)
        analysis_image = f"{registry.prefix}/umbel-analysis@{digest}"
        options = ("--create-namespace", "--wait", f"--set=analysisImage={analysis_image},commonLabels.team=hub")
        charts.helm("install", "umbel", charts.HUB, "-n", "umbel-system", *options, kubeconfig=node.kubeconfig)
        _pull(node, analysis_image)
        workspace.create(read_kubeconfig(node.kubeconfig))
        environment = workspace.write_environment(registry)
        workspace.share_images(images.store())
        yield HubWithPods(node, folder, environment)
