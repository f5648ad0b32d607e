"""`deny` and `uninstall` while no agent runs. The client is a real process.

systemd, cron and Kubernetes are stand-ins.
"""

import asyncio
import contextlib
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from commands import umbel
from process.harness import wait_for
from unit.operator.agent.cluster_in_memory import HERE, Cluster
from unit.operator.agent.silo import client, site_file

from umbel_operator import kube
from umbel_operator.agent.audit import chain
from umbel_operator.agent.backends.local import actions
from umbel_operator.agent.backends.local.actions import RecordFirstStart, carry_out
from umbel_operator.agent.backends.process import launcher
from umbel_operator.agent.maintenance import stopping
from umbel_operator.agent.storage import directory
from umbel_operator.agent.storage.approvals import FolderStore
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.values.client_records import ClientStart, Owner
from umbel_operator.agent.values.federatedclient import CLIENT, JOB_UID, SILO, ServerAddress
from umbel_operator.agent.values.request import request_of, requests_text
from umbel_operator.cli.agent.agent import agent
from umbel_operator.cli.agent.agent_state import AgentState
from umbel_operator.cli.agent.confirm_stop import confirm_stop

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the process backend needs Linux")

REQUEST = request_of(client())


@pytest.fixture
def state_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    site = {"silo": "hospital-a", "process": {"python": sys.executable, "graceSeconds": 1}}
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site))
    (tmp_path / "systemctl").write_text(f'#!/bin/sh\necho "$@" >>{tmp_path}/calls')
    (tmp_path / "systemctl").chmod(0o755)
    table = tmp_path / "table"
    (tmp_path / "crontab").write_text(f"#!/bin/sh\ncase $1 in -l) cat {table};; -) cat >{table};; esac")
    (tmp_path / "crontab").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("UMBEL_SITE", str(tmp_path / "site.yaml"))
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    folder = tmp_path / "umbel/hospital-a"
    (folder / "clients").mkdir(parents=True)
    asyncio.run(FolderStore(folder).write_requests(requests_text({REQUEST.name: REQUEST})))
    umbel("agent", "approve", "digits")
    return folder


@pytest.fixture
def folder(state_dir: Path) -> Iterator[Path]:
    """That of a running client, which ignores TERM."""
    owner = Owner.of(client())
    folder = state_dir / "clients" / owner.folder
    directory.make(folder, owner, b"key")
    actions.record_start(folder, ClientStart("t", 1, 0.0, ServerAddress("", ""), ""))
    with launcher.start(folder, "t", ["sh", "-c", "trap '' TERM; touch ready; exec sleep 600"], os.environ):
        wait_for((folder / "state/ready").exists, "the client")
        yield folder
        launcher.kill(folder, "t")


def test_deny_fails_while_an_agent_hangs_and_stops_the_client_without_one(state_dir: Path, folder: Path) -> None:
    with contextlib.closing(directory.StateDirectory(state_dir)) as agent:
        agent.hold()
        error = umbel("agent", "deny", "digits", "--timeout=0", fails=True)
    assert f"your answer is recorded, but the following may still be running: the process of {REQUEST.name}" in error
    assert "`umbel agent check`" in error, "a failing container engine looks the same as an agent that hangs"
    assert launcher.observe(folder, "t").alive
    umbel("agent", "deny", "digits")
    assert not launcher.observe(folder, "t").alive
    assert not list((folder / "tls").iterdir())


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of its own for the state directory."""
    disk = tmp_path / "umbel"
    disk.mkdir()
    subprocess.run(["mount", "--types=tmpfs", "--options=size=2m", "tmpfs", disk], check=True)
    yield disk
    subprocess.run(["umount", "--lazy", disk], check=True)


@pytest.mark.system
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a file system")
def test_a_denial_takes_effect_on_a_disk_that_stays_full(small_disk: Path, folder: Path) -> None:
    """Another program takes each block that becomes free."""
    filler = small_disk / "filler"
    with subprocess.Popen(["sh", "-c", 'while :; do printf %4096s; done >"$0" 2>/dev/null', filler]) as filling:
        try:
            wait_for(lambda: not shutil.disk_usage(small_disk).free, "a full disk")
            assert carry_out(RecordFirstStart(folder, 1.0))  # on Slurm, this can come before the stop
            umbel("agent", "deny", "digits")
        finally:
            filling.kill()
    assert not launcher.observe(folder, "t").alive
    assert "Denied" in umbel("agent", "pending", "--all")
    filler.unlink()
    umbel("agent", "uninstall")
    assert "denied by" in umbel("agent", "audit")


def test_another_user_does_not_act_on_the_agents_files(
    state_dir: Path, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other user is a stand-in, since it takes root to become one."""
    monkeypatch.setattr(os, "geteuid", lambda: state_dir.stat().st_uid + 1)
    site = site_file(process={"python": sys.executable, "graceSeconds": 1}, datasets={})
    (left,) = asyncio.run(stopping.stop_local_clients(state_dir, site, [REQUEST.name], deadline=0))
    assert left.endswith("which only the agent's user can stop while no agent runs")
    assert not (state_dir / "agent.lock").exists(), "it has taken the agent's place"
    assert launcher.observe(folder, "t").alive


def test_a_denied_job_that_is_submitted_again_is_pending(state_dir: Path) -> None:
    umbel("agent", "show", "digits")
    umbel("agent", "deny", "digits")
    assert REQUEST.name not in umbel("agent", "pending")
    asyncio.run(FolderStore(state_dir).write_requests(requests_text({REQUEST.name: replace(REQUEST, uid="again")})))
    assert "submitted again after its denial" in umbel("agent", "pending")
    assert umbel("agent", "approve", "digits").startswith("approved")


def test_uninstall_leaves_nothing_that_could_start_a_job(
    state_dir: Path, folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", "/run/user/54321")
    umbel("agent", "service")
    umbel("agent", "service", "--cron")
    assert "XDG_RUNTIME_DIR" not in (state_dir / "agent.sh").read_text()
    output = umbel("agent", "uninstall")
    assert not launcher.observe(folder, "t").alive
    assert not [*tmp_path.rglob("*.service"), *tmp_path.rglob("agent.sh"), *tmp_path.rglob("answers.json")]
    assert (tmp_path / "calls").read_text().startswith("--user disable --now umbel-agent-hospital-a.service\n")
    assert all(words in output for words in ("the audit record", "the ledger", "`umbel silo remove hospital-a`"))


@pytest.mark.usefixtures("state_dir")
@pytest.mark.parametrize("script", ["umbel/hospital-a/agent.sh", "elsewhere.sh"])
def test_uninstall_takes_only_its_own_line_out_of_the_crontab(tmp_path: Path, script: str) -> None:
    def line_of(*options: object) -> str:
        output = umbel("agent", "service", "--cron", *options)
        return next(line.strip() for line in output.splitlines() if "flock" in line)

    of_other_hub = line_of("--state-dir", tmp_path / "other hub")
    others = f"MAILTO=me\n# the nurse's backup\n@daily echo it's late\n{of_other_hub}\n"
    (tmp_path / "table").write_text(f"{line_of('-o', tmp_path / script)}\n{others}")
    umbel("agent", "uninstall")
    assert (tmp_path / "table").read_text() == others


@pytest.mark.usefixtures("state_dir")
def test_the_service_for_another_hub_stays(tmp_path: Path) -> None:
    umbel("agent", "service", "--state-dir", tmp_path / "other hub")
    umbel("agent", "uninstall")
    assert len(list(tmp_path.rglob("*.service"))) == 1


@pytest.mark.usefixtures("state_dir")
def test_a_silo_that_has_only_tried_jobs_is_told_what_stays(tmp_path: Path) -> None:
    for name in ("trials", "alone/models"):
        (tmp_path / "tried" / name).mkdir(parents=True)
    output = umbel("agent", "uninstall", "--state-dir", tmp_path / "tried")
    assert f"models of trials, in {tmp_path}/tried/alone" in output


class SiloCluster(Cluster):
    may_list = True

    async def list(self, *arguments, **options):  # type: ignore[no-untyped-def]
        if not self.may_list:
            raise kube.ApiError(403, "Forbidden", "pods is forbidden")
        self.controllers()
        return await super().list(*arguments, **options)

    async def close(self) -> None:
        pass


@pytest.mark.parametrize(
    ("may_list", "pods_stop", "code", "message"),
    [
        (True, True, 0, ""),
        (True, False, 1, "Pod clients/digits-1-pod"),
        (False, True, 0, "the stop cannot be confirmed"),
    ],
)
def test_deny_in_a_cluster(
    may_list: bool,
    pods_stop: bool,
    code: int,
    message: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    cluster = SiloCluster()
    cluster.may_list = may_list
    cluster.pods_stop = pods_stop
    monkeypatch.setattr(AgentState, "connect", lambda _: cluster)
    monkeypatch.setattr(stopping, "POLL_SECONDS", 0)
    state = AgentState(site_file(), "kubernetes", None, None, HERE)
    assert confirm_stop([replace(REQUEST, name="digits-1", uid="u")], state, None if pods_stop else 0) == code
    error = capsys.readouterr().err
    assert message in error if message else not error
    assert (cluster.of_client("digits-1") == ["PersistentVolumeClaim"]) == (may_list and pods_stop)
    assert len(cluster.of_client("digits-2")) == 5


def test_deny_in_a_cluster_spares_the_silos_other_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SiloCluster()
    labels = {SILO: "hospital-a", CLIENT: "wards-1", JOB_UID: "another"}
    cluster.put("Deployment", "wards-1", HERE, labels=labels)
    cluster.put("Pod", "wards-1-pod", HERE, labels=labels)
    monkeypatch.setattr(AgentState, "connect", lambda _: cluster)
    monkeypatch.setattr(stopping, "POLL_SECONDS", 0)
    state = AgentState(site_file(), "kubernetes", None, None, HERE)
    assert confirm_stop([replace(REQUEST, name="digits-1", uid="u")], state, None) == 0
    assert cluster.of_client("digits-1") == ["PersistentVolumeClaim"]
    assert cluster.of_client("wards-1") == ["Deployment", "Pod"]


async def test_deny_in_a_cluster_records_the_rounds_that_were_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stopping, "POLL_SECONDS", 0)
    storage = NamespaceStorage(SiloCluster(), HERE, site_file())  # type: ignore[arg-type]
    assert not await stopping.stop_pods(storage, [replace(REQUEST, name="digits-1", uid="u")], math.inf)
    recorded = chain.read(await storage.record.parts()).entries
    assert [(entry["audit"], entry["rounds_sent"]) for entry in recorded] == [("stopped", "1-4")]


@pytest.mark.system
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can write as another user")
def test_under_sudo_files_keep_the_agents_owner(state_dir: Path, folder: Path) -> None:
    with tempfile.TemporaryDirectory() as shared:  # others may not look into the folders of pytest
        os.chmod(shared, 0o711)
        launcher.kill(folder, "t")
        own = Path(shutil.copytree(state_dir, Path(shared, "state"), ignore=shutil.ignore_patterns("audit", "*lock")))
        for path in (own, *own.rglob("*")):
            os.chown(path, 12345, 12345)
        for words in (["pending", "--all"], ["deny", "digits", "--timeout=0"], ["uninstall"]):
            CliRunner().invoke(agent, [*words, f"--state-dir={own}"], catch_exceptions=False)
        assert "denied by" in umbel("agent", "audit", "--state-dir", own)
        assert json.loads((own / "clients" / folder.name / "owner.json").read_text())["retained"]
        assert {path.stat().st_uid for path in own.rglob("*")} == {12345}
