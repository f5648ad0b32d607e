"""`umbel agent join --data --images --start`, typed by an ordinary user.

API server, operator, entrance, rootless podman, the user's systemd and `crontab` are real. No cron daemon and no logind
runs, so the command has to warn that the agent will not outlast a logout.
"""

import contextlib
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import engines
import psutil
import pytest
from ordinary_user import ACCOUNT, OrdinaryUser
from umbel_cluster.api import Api
from umbel_cluster.ports import free_port
from user_systemd import user_systemd

from umbel_operator.api.joining import read_bundle

from .entrance import entrance
from .joining import Hub
from .operator_process import UMBEL, install

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.system]

ODD = 'rows: 100% "$HOME" #1'
OWN_LINE = "@daily echo it's late\n"


@pytest.fixture(scope="module")
def hub(api: Api, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hub]:
    install(api, [])
    folder = tmp_path_factory.mktemp("hub")
    made, inner, port = Hub(api, folder), f"127.0.0.1:{free_port()}", free_port()
    made.entrance = f"wss://127.0.0.1:{port}"
    api.kubectl("delete", "secret", "umbel-entrance-tls", "-n", "umbel-system", "--ignore-not-found")
    with contextlib.ExitStack() as stack:
        stack.callback(made.stop)
        made.start(0, "--entrance", f"https://127.0.0.1:{port}", "--entrance-join", inner)
        stack.enter_context(entrance(api, folder, inner, port))
        yield made


@dataclass(frozen=True)
class Hospital:
    user: OrdinaryUser
    bundle: Path
    podman: str

    def run(self, *words: object, text: str = "") -> subprocess.CompletedProcess[str]:
        command = [*self.user.prefix, *map(str, words)]
        return subprocess.run(command, input=text, capture_output=True, text=True, timeout=300, check=False)

    def join(self, *more: object) -> subprocess.CompletedProcess[str]:
        options = ["--data", f"patients={self.user.home / ODD}", "--images", "images.example.org/study@*"]
        return self.run(UMBEL, "agent", "join", self.bundle, *options, "--container", self.podman, "--start", *more)

    def agents(self) -> list[int]:
        processes = psutil.process_iter(["cmdline"])
        return [one.pid for one in processes if f"--site={self.user.home}" in " ".join(one.info["cmdline"] or ())]


@pytest.fixture
def hospital(hub: Hub, silo: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hospital]:
    home = tmp_path_factory.mktemp("h")
    (home / ODD).mkdir()
    (home / ODD / "rows.csv").write_text("age\n70\n")
    (home / "bundle").write_text(hub.invite(silo).read_text())
    with engines.rootless_podman(home) as (podman, user):
        # Neither the machine's systemd nor its crontabs can be reached from here.
        crontabs = "--options=mode=1730,gid=crontab", "/var/spool/cron/crontabs"
        for option, folder in (("--options=mode=755", "/run"), crontabs):
            subprocess.run([*user.as_root, "mount", "--types=tmpfs", option, "tmpfs", folder], check=True)
        made = Hospital(user, home / "bundle", podman)
        try:
            yield made
        finally:
            for process in psutil.process_iter(["cmdline", "uids"]):  # the outlet outlives its agent
                if process.info["uids"].real == ACCOUNT.pw_uid and str(home) in " ".join(process.info["cmdline"] or ()):
                    with contextlib.suppress(psutil.NoSuchProcess):
                        process.kill()


def holder_of_lease(hub: Hub, silo: str) -> int:
    """Returns the process that the hub has heard last."""
    lease = hub.api.client.find(f"/apis/coordination.k8s.io/v1/namespaces/umbel-silo-{silo}/leases/umbel-agent")
    assert lease is not None
    return int(lease["spec"]["holderIdentity"].rpartition("-")[2])


def join_twice_and_leave(hub: Hub, silo: str, hospital: Hospital, *more: str) -> tuple[str, str]:
    """Returns the command's warning, and the crontab while the agent ran."""
    first = hospital.join(*more)
    assert first.returncode == 0, first.stderr
    earlier = holder_of_lease(hub, silo)
    assert earlier in hospital.agents()
    again = hospital.join(*more)
    assert again.returncode == 0, again.stderr
    assert "already" in again.stdout
    assert holder_of_lease(hub, silo) in hospital.agents()
    assert earlier not in hospital.agents()
    checked = hospital.run(UMBEL, "agent", "check")
    assert checked.returncode == 0, checked.stdout + checked.stderr
    assert "the files of dataset patients: good" in checked.stdout
    assert "warning" not in checked.stderr
    crontab = hospital.run("crontab", "-l").stdout
    removed = hospital.run(UMBEL, "agent", "uninstall")
    assert (removed.returncode, hospital.agents()) == (0, []), removed.stderr
    return first.stderr, crontab


def test_with_systemd(hub: Hub, silo: str, hospital: Hospital) -> None:
    refused = hospital.join()
    assert "systemd runs no services for this user" in refused.stderr
    assert "add --cron" in refused.stderr
    with user_systemd(hospital.user):
        warning, _ = join_twice_and_leave(hub, silo, hospital)
    assert warning.endswith("have root run: loginctl enable-linger nobody\n")


def test_with_cron(hub: Hub, silo: str, hospital: Hospital) -> None:
    assert hospital.run("crontab", "-", text=OWN_LINE).returncode == 0
    warning, crontab = join_twice_and_leave(hub, silo, hospital, "--cron")
    assert "no cron daemon" in warning or any(one.name() in ("cron", "crond") for one in psutil.process_iter())
    assert crontab.startswith(f"{OWN_LINE}*/5 * * * * flock")
    assert crontab.count("flock") == 1
    assert hospital.run("crontab", "-l").stdout == OWN_LINE


def test_a_failed_check_spends_no_invitation(hub: Hub, silo: str, hospital: Hospital) -> None:
    def refusal(*more: object) -> str:
        done = hospital.join("--cron", *more)
        assert (done.returncode != 0, done.stderr.count("\n")) == (True, 1), done.stderr
        assert (hospital.agents(), hospital.run("crontab", "-l").stdout) == ([], "")
        return done.stderr

    invitation = read_bundle(hospital.bundle)
    assert "/none/podman cannot be run here" in refusal("--container", "/none/podman")
    (hospital.user.home / "of root").mkdir(mode=0o700)
    assert "cannot be read" in refusal("--data", f"more={hospital.user.home / 'of root'}")
    hospital.bundle.write_text(replace(invitation, url=f"wss://127.0.0.1:{free_port()}").text())
    assert "fails at the step 'connection'" in refusal()
    assert not list(hospital.user.home.rglob("site.yaml"))

    hospital.bundle.write_text(invitation.text())
    assert (
        hospital.run(UMBEL, "agent", "join", hospital.bundle, "--state-dir", hospital.user.home / "other").returncode
        == 0
    )
    assert "TokenUsed" in refusal()


def test_a_restart_from_another_shell_loses_no_proxy(hospital: Hospital, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    assert hospital.join("--cron").returncode == 0
    running = hospital.agents()
    monkeypatch.delenv("no_proxy")
    assert hospital.run(UMBEL, "agent", "service", "--cron", "--start").returncode == 0
    assert hospital.agents() != running
    assert "no longer has no_proxy" in hospital.run(UMBEL, "agent", "service", "--cron").stdout
    assert hospital.run(UMBEL, "agent", "service", "--cron", "--start").returncode == 0


def test_the_service_of_a_removed_silo_does_not_stay(hub: Hub, silo: str, hospital: Hospital) -> None:
    assert hospital.run(UMBEL, "agent", "join", hospital.bundle).returncode == 0
    hub.umbel("silo", "remove", silo)
    done = hospital.join("--cron")
    assert done.returncode != 0
    assert "the agent has exited" in done.stderr
    assert "removed" in done.stderr.partition("; its service was removed again")[0]
    assert (hospital.agents(), hospital.run("crontab", "-l").stdout) == ([], "")
