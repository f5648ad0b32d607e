"""The commands of a silo's administrator find the agent without options. An API in memory stands in for a cluster."""

import asyncio
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from click.testing import CliRunner
from commands import umbel
from unit.operator.agent.shown_manifests import manifest
from unit.operator.api_fake import Api

from umbel_operator import kube
from umbel_operator.agent.backends.selection import OpenBackend, open_backend
from umbel_operator.agent.decisions.joining import HubMembership
from umbel_operator.agent.join.hub_access import HubAccess, HubOptions
from umbel_operator.agent.maintenance import uninstall
from umbel_operator.agent.settings.site import load
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.cli.agent.agent import agent
from umbel_operator.cli.agent.agent_state import AgentState

CHART = {"app.kubernetes.io/part-of": "umbel", "helm.sh/chart": "umbel-silo-0.3.0"}


class Cluster(Api):
    access = SimpleNamespace(namespace="own", server="https://ward.example.org")
    only_own = False  # whether RBAC allows the kubeconfig's namespace alone
    context = ""

    async def list(self, kind: kube.Kind, namespace: str | None = None, **more: Any) -> Any:
        if self.only_own and namespace != "own":
            raise kube.ApiError(403, "Forbidden", "no")
        return await super().list(kind, namespace, **more)

    async def close(self) -> None:
        pass

    def install(self, release: str, namespace: str, silo: str) -> None:
        self.put("ConfigMap", f"{release}-agent", namespace, labels=CHART, data={"site.yaml": f'silo: "{silo}"'})


@pytest.fixture(autouse=True)
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    def connect(_: object, context: str) -> Cluster:
        api.context = context
        return api

    api = Cluster()
    monkeypatch.setattr(kube.Kube, "from_kubeconfig", connect)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "home"))
    return api


def ran(folder: Path, silo: str, state_dir: Path | None = None) -> Path:
    """Opens a backend as `umbel agent run` does, and returns the site file."""
    (path := folder / f"{silo}.yaml").write_text(yaml.safe_dump({"silo": silo, "process": {"python": sys.executable}}))

    async def start() -> None:
        where: Any = {"kubeconfig": None, "namespace": "", "hub_secret": "", "state_dir": state_dir}
        async with open_backend("process", load(path), site_file=path, **where):
            pass

    asyncio.run(start())
    return path


def test_an_agent_on_this_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    site = ran(tmp_path, "north")
    key = umbel("agent", "fingerprint", "--site", site, "--backend", "process")
    assert umbel("agent", "fingerprint") == umbel("agent", "fingerprint", "--site", site) == key
    ran(tmp_path, "south")
    assert "choose one with --state-dir" in umbel("agent", "fingerprint", fails=True)
    monkeypatch.setenv("UMBEL_SITE", str(site))
    assert umbel("agent", "fingerprint") == key
    assert "does not apply to the backend" in umbel("agent", "fingerprint", "--backend", "kubernetes", fails=True)


def test_a_state_directory_from_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UMBEL_STATE_DIR", str(tmp_path / "shared"))
    assert "no agent has run" in umbel("agent", "pending", fails=True)
    site = ran(tmp_path, "north", tmp_path / "shared")
    assert f"no state of this job in {tmp_path / 'shared'}" in umbel("agent", "logs", "ct", fails=True)
    site.unlink()
    assert "no longer exists; specify --site" in umbel("agent", "pending", fails=True)


def test_the_folder_of_another_silo_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    north, south = ran(tmp_path, "north", tmp_path / "shared"), ran(tmp_path, "south")
    store = FileStore(tmp_path / "shared")
    asyncio.run(store.save(HubMembership("north", "", "", "", "", "", kubeconfig="given")))
    monkeypatch.setenv("UMBEL_STATE_DIR", str(tmp_path / "shared"))
    for command in (["fingerprint"], ["pending"], ["approve", "ct"], ["logs", "ct"]):
        assert "belongs to silo north" in umbel("agent", *command, "--site", south, fails=True)
    key = umbel("agent", "fingerprint", "--site", north)
    store.path.write_text("damaged")
    assert umbel("agent", "fingerprint") == key


def test_an_agent_in_a_cluster(cluster: Cluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert "the cluster has no agent" in umbel("agent", "pending", fails=True)
    cluster.put("ConfigMap", "dashboards", "grafana", labels=CHART, data={"job.json": "{}"})
    cluster.install("first-hub", "umbel", "north")
    cluster.install("second-hub", "umbel", "north")
    state = AgentState.of()
    assert (state.site.silo, state.backend, state.namespace) == ("north", "kubernetes", "umbel")
    assert capsys.readouterr().err == "silo north, in the namespace umbel\n"
    ran(tmp_path, "local")
    umbel("agent", "pending", "--context", "ward")
    assert cluster.context == "ward", "an option of clusters rules out the agent on this machine"


def test_of_several_agents_only_the_current_namespace_picks_one(cluster: Cluster) -> None:
    cluster.install("b", "other", "south")
    cluster.install("d", "third", "east")
    assert "other, third; choose one with --namespace" in umbel("agent", "pending", fails=True)
    cluster.install("a", "own", "north")
    assert AgentState.of().site.silo == "north"
    assert AgentState.of(namespace="other").site.silo == "south"
    cluster.only_own = True
    assert AgentState.of().site.silo == "north"
    cluster.install("c", "own", "west")
    assert "different site files" in umbel("agent", "pending", fails=True)


def test_check_finds_the_agent(cluster: Cluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def check(*options: str) -> str:
        assert agent.main(["check", *options], standalone_mode=False) == 1
        said = capsys.readouterr().out
        assert "joining: this silo has not joined" in said
        return said

    cluster.install("hub", "umbel", "west")
    pod = {"spec": {"containers": [{"args": ["--hub-secret=access"]}], "volumes": []}}
    labels = {"app.kubernetes.io/name": "umbel-agent"}
    cluster.put(
        "Deployment", "hub", "umbel", labels=labels, spec={"selector": {"matchLabels": labels}, "template": pod}
    )
    assert check().startswith("its site file: silo west")
    site = ran(tmp_path, "north")
    assert check().startswith(f"{site}: silo north")
    assert check("--namespace", "umbel").startswith("its site file: silo west")
    cluster.put("Deployment", "hub-outlet", "umbel")
    site.write_text("silo: west")
    assert "the outlet: there is no Service hub-outlet" in check(f"--site={site}", "-n", "umbel", "--context=ward")


def test_check_ignores_no_option(tmp_path: Path) -> None:
    check = "agent", "check", f"--site={ran(tmp_path, 'north')}"
    assert "--namespace: does not apply" in umbel(*check, "-n", "umbel", fails=True)
    assert "no agent has joined or run there" in umbel(*check, f"--state-dir={tmp_path / 'typo'}", fails=True)


def test_check_finds_the_kubeconfig_of_an_added_silo(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    site = load(ran(tmp_path, "north"))
    storage = FolderStorage(tmp_path / "home/umbel/north")
    place = OpenBackend(None, storage, directory=storage.directory)
    asyncio.run(HubAccess(HubOptions(tmp_path / "given"), place, site).open())
    agent.main(["check"], standalone_mode=False)
    assert f"the hub: {tmp_path / 'given'}: no such file" in capsys.readouterr().out


def test_check_of_a_file_uses_kubectls_cluster_outside_a_pod(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("umbel_operator.cli.agent.agent_check.in_pod", lambda: False)
    (site := tmp_path / "site.yaml").write_text("{silo: a, policy: {images: ['*']}, datasets: {ct: {volumeClaim: ct}}}")
    check = ("agent", "check", "--site", site, "--backend", "kubernetes", "--volumes", "-n", "umbel")
    cluster.put("PersistentVolumeClaim", "ct", "umbel", status={"phase": "Bound"})
    probe = {"name": "probe", "state": {"terminated": {"message": "read-only\nwarning: 7 entries cannot be read"}}}
    cluster.put("Pod", "study-0", "umbel", labels={"umbel.dev/silo": "a"}, status={"initContainerStatuses": [probe]})
    said = umbel(*check)
    assert "dataset ct: good" in said
    assert "pod study-0: 7 entries cannot be read\nthe files on the volumes: not checked now" in said


def test_cron_is_not_told_which_agent_was_found(tmp_path: Path) -> None:
    ran(tmp_path, "north")
    assert "silo north, in" in CliRunner().invoke(agent, ["pending"]).output
    done = CliRunner().invoke(agent, ["pending", "--new"])
    assert (done.exit_code, done.output) == (0, "")


def test_an_agent_that_was_found_is_not_doubted(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    cluster.install("hub", "umbel", "west")
    assert agent.main(["pending"], standalone_mode=False) is None
    assert capsys.readouterr().err == "silo west, in the namespace umbel\n"


def test_only_the_installed_site_file_tells_the_network(cluster: Cluster, tmp_path: Path) -> None:
    (site := tmp_path / "site.yaml").write_text("{silo: hospital-a, datasets: {named: {volumeClaim: ct}}}")
    cluster.put("ConfigMap", "agent", "umbel", labels=CHART, data={"site.yaml": site.read_text()})
    show = ("agent", "show", "--manifest", manifest(tmp_path))
    assert "Network: The code can connect" in umbel(*show)
    assert "Network: Not known" in umbel(*show, "--site", site)


def test_a_service_is_told_what_the_environment_said(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def service() -> str:
        umbel("agent", "service", "-o", tmp_path / "unit")
        return (tmp_path / "unit").read_text()

    site = ran(tmp_path, "north", tmp_path / "shared")
    monkeypatch.setenv("UMBEL_STATE_DIR", str(tmp_path / "shared"))
    assert f'"--site={site}" "--backend=process" "--state-dir={tmp_path / "shared"}"' in service()
    monkeypatch.setenv("UMBEL_SITE", str(other := ran(tmp_path, "south")))
    assert f'"--site={other}"' in service()


def test_run_finds_only_an_agent_of_this_machine(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A function stands in for the agent's loop, which needs a hub."""
    started = []

    async def serve(site: Any, hub: Any, opening: Any, *_: object) -> None:
        async with opening as opened:
            started.append((site.silo, opened.storage.folder, type(opened.backend).__name__))

    monkeypatch.setattr("umbel_operator.cli.agent.agent.serve", serve)
    monkeypatch.setattr("umbel_operator.service.logs.set_up", lambda level: None)
    cluster.install("hub", "umbel", "west")
    assert "--site or UMBEL_SITE" in umbel("agent", "run", fails=True)
    ran(tmp_path, "north")
    umbel("agent", "run")
    assert started == [("north", tmp_path / "home/umbel/north", "ProcessBackend")]


def test_uninstall_finds_only_an_agent_in_a_cluster(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A function stands in for the look at Helm's release, and ends the command before it removes anything."""

    async def stay(_: object, namespace: str, __: str) -> str:
        return f"stays in {namespace}"

    monkeypatch.setattr("umbel_operator.agent.maintenance.uninstall.reason_to_stay", stay)
    command = ("agent", "uninstall", "--deployment", "agent", "--pods", "app=agent")
    ran(tmp_path, "north")
    assert "the cluster has no agent" in umbel(*command, fails=True)
    cluster.install("hub", "umbel", "west")
    assert umbel(*command) == "stays in umbel\n"
    assert umbel(*command, "--context", "ward", "-n", "umbel") == "stays in umbel\n"
    assert cluster.context == "ward"


def test_uninstall_deletes_nothing_in_a_wrong_namespace(cluster: Cluster, tmp_path: Path) -> None:
    site = tmp_path / "site.yaml"
    site.write_text("silo: west")
    cluster.put("Deployment", "agent", "umbel")
    cluster.put("Secret", "access", "other")
    options = f"--site={site}", "--deployment=agent", "--pods=app=agent", "--hub-secret=access", "--context=ward"
    said = umbel("agent", "uninstall", *options, "--namespace=other", fails=True)
    assert "at https://ward.example.org, the namespace other has no Deployment agent" in said
    cluster.put("ConfigMap", "agent", "umbel", data={"site.yaml": "silo: east"})
    assert "belongs to silo east, not west" in umbel("agent", "uninstall", *options, "-n", "umbel", fails=True)
    assert cluster.calls == []


async def test_the_charts_site_file_marks_the_place_of_a_deleted_agent(tmp_path: Path) -> None:
    site = tmp_path / "site.yaml"
    site.write_text("silo: west\n")
    api = Api()
    api.put("ConfigMap", "agent", "umbel", data={"site.yaml": site.read_text()})
    assert await uninstall.place_fault(NamespaceStorage(api, "umbel", load(site), "access"), "agent") == ""
