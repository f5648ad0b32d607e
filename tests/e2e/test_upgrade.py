"""A hub is upgraded from 0.11.0 while its jobs train. The API server is real, and so is each release's code."""

import contextlib
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from api.operator_process import ROOT, Operator, clients, condition, status
from commands import umbel
from manifests import job_manifest
from released.installed import CLIENT, UNSUPPORTED, python_path_of
from released.releases import PREVIOUS, taken_from
from umbel_cluster import charts
from umbel_cluster.api import Api, serving

from umbel.manifest.migration import DEFAULTS_OF_0_10

from .hub_with_agents import HubWithAgents
from .server_pods import ServerPod, running_servers
from .table import POLICY, Object

pytestmark = [pytest.mark.api, pytest.mark.process]

ROUNDS = 5
SILOS = ("east", "north", "south")  # their agents and clients have 0.11.0
LATE, EARLY = "late", "early"  # their agents have 0.10.0 and today's release
IMAGES = {name: f"registry.example.org/{name}@sha256:" + "0" * 64 for name in ("unsupported", "previous", "today")}


class UpgradedHub(HubWithAgents):
    """A hub that runs 0.11.0 or today's release. ``paths`` has the PYTHONPATH of each name in `IMAGES`."""

    def __init__(self, api: Api, folder: Path, servers: dict[str, ServerPod], paths: dict[str, str]) -> None:
        super().__init__(api, folder, servers)
        self.operator = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), folder)
        self.paths = paths

    def run_release(self, release: str) -> None:
        self.operator.kill()
        crds = ROOT / "crds" if release == "today" else self.folder / "previous/crds"
        self.api.kubectl("apply", "--server-side", "-f", str(crds))
        self.api.await_definitions("crd")
        self.operator.environment = {**os.environ, "PYTHONPATH": self.paths[release]}
        self.operator.start()

    def add_silo(self, silo: str, release: str) -> contextlib.AbstractContextManager[None]:
        environment = {"PYTHONPATH": self.paths["previous"]}
        process = {"python": sys.executable, "appPath": [str(self.folder / "code")], "environment": environment}
        policy = POLICY | {"clients": ["client:app"], "scripts": []}
        return self.agent(silo, {"process": process}, policy, PYTHONPATH=self.paths[release])

    def upgrade_agent(self, silo: str) -> None:
        self.stop_agent(silo)
        self._agents[silo].environment = {}
        self.start_agent(silo)

    def submit(self, name: str, release: str, silos: tuple[str, ...], **more: Object) -> None:
        spec = {
            "app": {"client": "client:app", "image": IMAGES[release]},
            "silos": [{"name": silo, "dataset": silo} for silo in silos],
            "rounds": {"total": ROUNDS, "quorum": len(silos), "updates": len(silos)},
            "evaluation": {"everyRounds": 0},
        }
        self.apply(job_manifest(name, spec | more))

    def submit_as_begun_under_0_10(self, name: str) -> None:
        """A hub of 0.11.0 runs an image of 0.10.0 only for a job whose status has that release's defaults."""
        self.operator.kill()
        self.submit(name, "unsupported", SILOS)
        self.patch(name, {"status": {"defaults": DEFAULTS_OF_0_10}}, "--subresource=status")
        self.operator.start()

    def patch(self, job: str, change: Object, *options: str) -> None:
        self.api.kubectl("patch", "federatedjob", job, "--type=merge", "-p", json.dumps(change), *options)

    def await_round(self, job: str, number: int) -> None:
        self.until(lambda: status(self.api, job).get("round", {}).get("number") == number, f"round {number} of {job}")

    def await_reason(self, job: str, type_: str, reason: str) -> None:
        self.until(lambda: condition(self.api, job, type_).get("reason") == reason, f"{reason} of {job}")

    def final_model(self, job: str) -> object:
        self.name = job
        self.await_reason(job, "Progressing", "Complete")
        return self.result()

    def server_starts(self, job: str) -> list[str]:
        """Returns the version that the job's server has logged at each start."""
        lines = (self.folder / f"servers/{job}.log").read_text().splitlines()
        return [json.loads(line)["version"] for line in lines if '"event": "starting"' in line]

    def client_starts(self, job: str) -> list[int]:
        records = (file for silo in SILOS for file in (self.folder / silo).glob(f"state/clients/{job}*/attempt.json"))
        return [json.loads(file.read_text())["number"] for file in records]

    def has_server(self, job: str) -> bool:
        return any(pod.job == job for pod in list(self._servers.values()))


@pytest.fixture
def hub(tmp_path_factory: pytest.TempPathFactory) -> Iterator[UpgradedHub]:
    folder = tmp_path_factory.mktemp("hub")
    (folder / "code").mkdir()
    (folder / "code/client.py").write_text(CLIENT)
    paths = {"previous": python_path_of(PREVIOUS, folder / "previous"), "today": ""}
    paths["unsupported"] = python_path_of(UNSUPPORTED, folder / "unsupported")
    images = {IMAGES[name]: os.pathsep.join(filter(None, [path, str(folder / "code")])) for name, path in paths.items()}
    taken_from(PREVIOUS, "crds", folder / "previous")
    chart = taken_from(PREVIOUS, "helm", folder / "previous") / "umbel-hub"
    with serving(tmp_path_factory.mktemp("api")) as api, contextlib.ExitStack() as stack:
        api.kubectl("apply", "--server-side", "-f", "-", input=charts.account(charts.HUB, "umbel-system"))
        # The Deployment's pod finds no node. It only tells the commands the hub's version.
        for template in ("user-roles", "deployment"):
            for obj in charts.rendered(chart, f"--show-only=templates/{template}.yaml"):
                api.kubectl("create", "--filename=-", input=json.dumps(obj))
        hub = UpgradedHub(api, folder, stack.enter_context(running_servers(api, folder / "servers", images)), paths)
        stack.callback(hub.operator.kill)
        hub.run_release("previous")
        for silo, release in {**dict.fromkeys(SILOS, "previous"), LATE: "unsupported", EARLY: "today"}.items():
            stack.enter_context(hub.add_silo(silo, release))
        hub.await_silos()
        yield hub


def check_commands_before_the_upgrade(hub: UpgradedHub) -> None:
    for command in ("status", "check"):
        output = umbel("hub", command, "--kubeconfig", hub.api.kubeconfig)
        assert f"the agent of {LATE} has Umbel 0.10.0, and needs 0.11 or newer" in output
        assert f"the agent of {EARLY} has Umbel " in output
        assert "but the hub has 0.11.0" in output
        assert output.count("the agent of") == 2


def check_refused_server(hub: UpgradedHub) -> None:
    hub.await_reason("old", "Progressing", "VersionMismatch")
    hub.until(lambda: not hub.has_server("old"), "the end of the old server")
    message = "the server in spec.app.image has Umbel 0.10 or older, and needs 0.11 or newer;"
    assert condition(hub.api, "old", "Progressing")["message"].startswith(message)
    assert [client["spec"]["desiredState"] for client in clients(hub.api, "old")] == ["Suspended"] * 3
    assert status(hub.api, "old")["round"]["number"] == 2
    assert umbel("hub", "status", "--kubeconfig", hub.api.kubeconfig).count(message) == 1


def check_refused_agent(hub: UpgradedHub) -> None:
    hub.submit("new", "today", (SILOS[0], EARLY, LATE))
    message = f"{LATE}: VersionMismatch (its agent has Umbel 0.10.0, and needs 0.11 or newer)"
    hub.until(lambda: condition(hub.api, "new", "SilosReady").get("message") == message, "the agent's refusal")
    assert {client["spec"]["silo"] for client in clients(hub.api, "new")} == {SILOS[0], EARLY}
    hub.upgrade_agent(LATE)
    assert hub.final_model("new") == {"w": [ROUNDS]}


@pytest.mark.timeout(1200)
def test_a_job_of_the_previous_release_completes_and_older_peers_wait(hub: UpgradedHub) -> None:
    hold = hub.folder / "code/hold"
    hold.touch()
    hub.submit_as_begun_under_0_10("old")
    hub.submit("masked", "previous", SILOS, privacy={"secureAggregation": "Quorum"})
    for job in ("masked", "old"):
        hub.await_round(job, 2)
    check_commands_before_the_upgrade(hub)

    hub.run_release("today")
    check_refused_server(hub)
    assert hub.client_starts("masked") == [1, 1, 1]
    hold.unlink()
    assert hub.final_model("masked") == {"w": [pytest.approx(ROUNDS, abs=1e-3)]}
    assert hub.server_starts("masked") == ["0.11.0"]
    check_refused_agent(hub)

    hub.api.kubectl("delete", "federatedjob", "new")  # as the manual says before a rollback
    hub.run_release("previous")
    hub.patch("old", {"spec": {"suspend": True}})  # which removes the refusal from its status
    hub.await_reason("old", "Progressing", "Suspended")
    hub.patch("old", {"spec": {"suspend": False}})
    assert hub.final_model("old") == {"w": [ROUNDS]}
    assert [entry["round"] for entry in status(hub.api, "old")["history"] if entry["outcome"] == "Committed"] == [
        *range(1, ROUNDS + 1)
    ]
    assert hub.server_starts("old") == ["0.10.0", "0.10.0"]
