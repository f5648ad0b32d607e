"""A hub is backed up on its schedule, lost, installed again from Git, and restored, under an agent that runs all the
time. There are no nodes, so the test runs the CronJob's command itself, and writes the jobs' progress."""

import json
import os
import re
import subprocess
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from umbel_cluster import charts
from umbel_cluster.api import serving
from umbel_cluster.ports import free_port
from umbel_cluster.tools import built

from umbel_operator.api.conditions import seconds

from . import rights
from .joining import IMAGE, Agent, Hub, running
from .operator_process import ROOT, UMBEL, clients, condition, made, manifest, status, until

pytestmark = pytest.mark.api
SYSTEM = "umbel-system"
VALUES = "--set=backup.existingClaim=backups,backup.keep=1,backup.schedule=0 0 29 2 *"
ENDED = "2026-01-01T00:00:00Z"
COMPLETE = {"type": "Complete", "status": "True", "reason": "Done", "message": "", "lastTransitionTime": ENDED}
PROGRESS = {"going": {"round": {"number": 3}}, "ended": {"conditions": [COMPLETE], "completionTime": ENDED}}
SILO = {"apiVersion": "umbel.dev/v1alpha1", "kind": "Silo", "metadata": {"name": "kept"}, "spec": {}}


def install_from_git(stack: ExitStack, folder: Path, port: int) -> Hub:
    folder.mkdir()
    hub = Hub(stack.enter_context(serving(folder)), folder)
    stack.callback(hub.stop)
    charts.helm(
        "install", "umbel", charts.HUB, "-n", SYSTEM, "--create-namespace", VALUES, kubeconfig=hub.api.kubeconfig
    )
    hub.api.await_definitions("crd")
    sync(hub)
    hub.start(port)
    for job in PROGRESS:
        until(lambda job=job: status(hub.api, job) and of_kind(hub, job, "StatefulSet"), "a server", told=hub.log)
    return hub


def sync(hub: Hub) -> None:
    """Applies the Silo and the jobs as Argo CD and Flux do, but fails if somebody else has changed their fields."""
    server = {"expose": {"type": "LoadBalancer", "loadBalancerClass": "example.org/none"}}
    app = {"image": IMAGE, "client": "client:app"}
    items = [SILO, *(manifest(job, ["kept", "b", "c"], app=app, server=server) for job in PROGRESS)]
    listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    hub.api.kubectl("apply", "--server-side", "--field-manager=git", "-f", "-", input=listed)


def of_kind(hub: Hub, job: str, kind: str) -> list[dict[str, Any]]:
    return [obj for obj in made(hub.api, job).values() if obj["kind"] == kind]


def container_of(hub: Hub, name: str) -> dict[str, Any]:
    spec = json.loads(hub.api.kubectl("get", name, "-n", SYSTEM, "-o", "json"))["spec"]
    (container,) = spec.get("jobTemplate", {"spec": spec})["spec"]["template"]["spec"]["containers"]
    return dict(container)


def run_cron_job(hub: Hub, claim: Path) -> subprocess.CompletedProcess[str]:
    container = container_of(hub, "cronjob/umbel-backup")
    args = [claim if arg == "/backups" else arg for arg in container["args"]]
    command = [UMBEL, *container["command"][1:], *args, "--kubeconfig", hub.api.kubeconfig_for(SYSTEM, "umbel-backup")]
    environment = os.environ | {variable["name"]: variable["value"] for variable in container["env"]}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)


def check_rights_of_cron_job(hub: Hub) -> None:
    calls = list(hub.api.calls(f"system:serviceaccount:{SYSTEM}:umbel-backup"))
    objects = charts.rendered(charts.HUB, VALUES, "--show-only=templates/backup.yaml")
    granted = {right for obj in objects for right in rights.granted(obj.get("rules", ()))}
    assert not rights.refused(calls)
    assert not rights.unused(granted, rights.used(calls))
    assert {right[2:] for right in granted if right[1] == "secrets"} == {("get", "umbel-ca"), ("get", "umbel-join")}


def check_reader_of_guide(hub: Hub) -> None:
    guide = (ROOT / "docs/hub/backup.md").read_text()
    (command,) = re.findall(r"(?s)\$ (kubectl create job backup-reader.*?)\n\$ ", guide)
    path = f"{built('kubernetes')}{os.pathsep}{os.environ['PATH']}"
    environment = os.environ | {"PATH": path, "KUBECONFIG": str(hub.api.kubeconfig)}
    subprocess.run(["bash", "-o", "pipefail", "-c", command], env=environment, check=True, timeout=60)
    reader = container_of(hub, "job/backup-reader")
    assert reader == container_of(hub, "cronjob/umbel-backup") | {"command": ["sleep"], "args": ["600"]}


def backup_metrics(hub: Hub) -> tuple[float, ...]:
    """Returns the newest backup's time and whether its keys are outdated, once the operator has read them."""

    def read() -> tuple[float, ...] | None:
        with urllib.request.urlopen(f"{hub.http}/metrics", timeout=60) as answer:
            found = tuple(map(float, re.findall(r"(?m)^fl_backup_\w+ (\S+)", answer.read().decode())))
        return found if found[0] else None

    return tuple(until(read, "the metrics of backups", told=hub.log))


def test_a_hub_from_git_is_restored_from_its_scheduled_backup(tmp_path: Path) -> None:
    port, agent, backups = free_port(), Agent("kept", tmp_path), tmp_path / "backups"
    backups.mkdir()
    with ExitStack() as stack:
        with ExitStack() as lost:
            old = install_from_git(lost, tmp_path / "old", port)
            assert backup_metrics(old)[1] == 1
            assert run_cron_job(old, backups).returncode == 0
            agent.join(old.invite("kept"))
            stack.enter_context(running(agent))
            for job in PROGRESS:
                until(lambda job=job: any("certificate" in it["spec"] for it in clients(old.api, job)), "a certificate")
            old.stop()
            for job, progress in PROGRESS.items():
                patch = json.dumps({"status": progress})
                old.api.kubectl("patch", "fj", job, "--subresource=status", "--type=merge", "-p", patch)
            assert run_cron_job(old, backups).returncode == 0
            check_rights_of_cron_job(old)
            (server,), (claim,) = (of_kind(old, "going", kind) for kind in ("StatefulSet", "PersistentVolumeClaim"))
        (backup,) = backups.iterdir()
        (key_file,) = agent.state.glob("clients/going-*/tls/tls.key")
        keys = agent.membership["key"], key_file.read_text()

        hub = install_from_git(stack, tmp_path / "new", port)
        check_reader_of_guide(hub)
        assert "restore it with `umbel hub restore`" in run_cron_job(hub, backups).stderr
        assert list(backups.iterdir()) == [backup]
        bare = {**claim, "apiVersion": "v1", "metadata": {"name": claim["metadata"]["name"]}}
        hub.api.kubectl("create", "-f", "-", input=json.dumps(bare))
        hub.stop()
        hub.api.kubectl("delete", "lease", "--all", "-n", SYSTEM)  # instead of waiting until it is old
        hub.api.kubectl("delete", "fj", "ended", "--wait=false")  # its finalizer waits for the operator
        for _ in range(2):
            assert f"{backup}: 1 silos and 2 jobs are restored" in hub.umbel("hub", "restore", backups)
        sync(hub)
        assert run_cron_job(hub, backups).returncode == 0
        (newest,) = set(backups.iterdir()) - {backup}
        assert backup.exists()
        hub.start(port)

        (again,) = until(lambda: of_kind(hub, "going", "StatefulSet"), "the server", told=hub.log)
        assert again["spec"]["template"] == server["spec"]["template"], "the same uid and the same volume"
        until(lambda: hub.condition("kept", "Ready").get("status") == "True", "the agent", told=agent.log)
        until(lambda: "startTime" in status(hub.api, "going"), "the job starts again", told=hub.log)
        assert not condition(hub.api, "going", "Reconciled")
        assert (agent.membership["key"], key_file.read_text()) == keys
        assert status(hub.api, "going")["round"]["number"] == 3
        assert condition(hub.api, "ended", "Complete")["status"] == "True"
        assert not of_kind(hub, "ended", "StatefulSet")
        kept = ["get", "pvc", "-o", "jsonpath={.items[*].metadata.name}"]
        until(lambda: hub.api.kubectl(*kept) == claim["metadata"]["name"], "the empty volumes are gone")
        assert backup_metrics(hub) == (seconds(json.loads(newest.read_text())["time"]), 0)
