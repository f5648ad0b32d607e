"""`umbel agent service` writes files that systemd and cron accept."""

import configparser
import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from commands import umbel

from umbel_operator.agent.maintenance.service_managers import SystemdManager
from umbel_operator.cli.agent.agent import agent
from umbel_operator.cli.agent.agent_service import AgentService

ODD = "a folder, 100% $HOME"


@pytest.fixture
def options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The options of an agent whose files are in a folder with an unusual name."""
    folder = tmp_path / ODD
    folder.mkdir()
    monkeypatch.chdir(folder)
    monkeypatch.setenv("SLURM_CONF", f"/etc/{ODD}")
    monkeypatch.setenv("SECRET", "of the shell")
    (folder / "site.yaml").write_text(yaml.safe_dump({"silo": "hospital-a", "slurm": {"python": "/p"}}))
    return ["--site", "site.yaml", "--backend", "slurm", "--hub", "hub.kubeconfig", "--state-dir", "state"]


def test_a_unit_runs_the_agent_with_the_same_options(options: list[str], tmp_path: Path) -> None:
    unit = tmp_path / "umbel-agent-hospital-a.service"
    done = CliRunner().invoke(agent, ["service", *options, "-o", str(unit)], catch_exceptions=False)
    assert "loginctl enable-linger" in done.output
    assert "systemctl --user enable --now umbel-agent-hospital-a" in done.output
    parser = configparser.RawConfigParser(strict=False)
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    parser.read_string(unit.read_text())
    here = str(tmp_path / ODD).replace("%", "%%").replace("$", "$$")
    assert parser["Service"]["ExecStart"] == (
        f'"{sys.executable}" "-P" "-m" "umbel" "agent" "run" "--site={here}/site.yaml" '
        f'"--hub={here}/hub.kubeconfig" "--backend=slurm" "--state-dir={here}/state"'
    )
    assert f'Environment="SLURM_CONF=/etc/{ODD.replace("%", "%%")}"\n' in unit.read_text()
    assert parser["Service"]["KillMode"] == "process", "its clients keep running without it"
    assert "SECRET" not in unit.read_text()
    conditions = [line for line in unit.read_text().splitlines() if line.startswith("Condition")]
    assert conditions == [f"ConditionHost=|{os.uname().nodename}"], "other login nodes share the home directory"


@pytest.mark.system
def test_systemd_accepts_the_unit(options: list[str], tmp_path: Path) -> None:
    Path("state").mkdir()  # for the log file, on a machine without a journal
    unit = tmp_path / "umbel-agent-hospital-a.service"
    CliRunner().invoke(agent, ["service", *options, "-o", str(unit)], catch_exceptions=False)
    own = {"XDG_RUNTIME_DIR": str(tmp_path), "HOME": str(tmp_path)}
    checked = subprocess.run(["systemd-analyze", "--user", "verify", unit], capture_output=True, text=True, env=own)
    assert (checked.returncode, unit.name in checked.stderr) == (0, False), checked.stderr


@pytest.mark.parametrize("is_readable", [True, False])
def test_the_cause_of_a_failed_start_is_found_with_a_volatile_journal(
    is_readable: bool, options: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """journalctl is a mock. Like the real one with such a journal, it finds nothing with --user."""
    journalctl = tmp_path / "journalctl"
    readable = '#!/bin/sh\ncase " $* " in *" --user "*) ;; *) echo from the journal;; esac\n'
    unreadable = "#!/bin/sh\nexit 1\n"
    journalctl.write_text(readable if is_readable else unreadable)
    journalctl.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    state = tmp_path / ODD / "state"
    state.mkdir()
    (state / "agent.log").write_text("starting\nfrom the file\n")
    umbel("agent", "service", *options)
    manager = SystemdManager("hospital-a", state)
    unit = manager.file.read_text()
    assert (f"StandardOutput=append:{state}/agent.log\n".replace("%", "%%") in unit) != is_readable
    assert manager.read_last_log_line() == ("from the journal" if is_readable else "from the file")

    journalctl.write_text(unreadable if is_readable else readable)
    umbel("agent", "service", *options)
    assert manager.file.read_text() == unit, "an installed service keeps its log"


def test_a_unit_that_is_written_to_a_pipe(options: list[str], tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    pipe.chmod(0o622)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    printed = umbel("agent", "service", *options, "-o", pipe)
    assert b"ExecStart=" in os.read(reader, 10_000)
    os.close(reader)
    assert pipe.stat().st_mode & 0o777 == 0o622
    assert printed == ""


def test_a_line_for_cron_starts_the_agent_unless_it_runs(options: list[str], tmp_path: Path) -> None:
    done = CliRunner().invoke(agent, ["service", "--cron", *options], catch_exceptions=False)
    (line,) = (line.strip() for line in done.output.splitlines() if "* * * *" in line)
    state = tmp_path / ODD / "state"
    assert f"exec {sys.executable} -P -m umbel agent run" in (state / "agent.sh").read_text()
    (state / "agent.sh").write_text("#!/bin/sh\necho started\n")
    command = line.removeprefix("*/5 * * * * ").replace(r"\%", "%")  # as cron hands it to the shell
    assert "%" not in line.replace(r"\%", "")
    subprocess.run(["sh", "-c", command], check=True, cwd="/")
    held = ["flock", str(state / "cron.lock"), "sh", "-c", command]
    assert subprocess.run(held, cwd="/").returncode == 1
    assert (state / "agent.log").read_text() == "started\n"


@pytest.mark.parametrize("kind", [[], ["--cron"]])
def test_paths_in_variables_become_absolute(kind: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", "ca.pem")
    monkeypatch.setenv("PATH", "venv/bin:/usr/bin")
    Path("site.yaml").write_text("{silo: a, slurm: {python: /p}}")
    umbel("agent", "service", "--site=site.yaml", "--state-dir=state", "-o", "written", *kind)
    written = Path("written").read_text()
    assert f"SSL_CERT_FILE={tmp_path}/ca.pem" in written
    assert f"PATH={tmp_path}/venv/bin:/usr/bin" in written
    monkeypatch.delenv("SSL_CERT_FILE")
    said = umbel("agent", "service", "--site=site.yaml", "--state-dir=state", "-o", "written", *kind)
    assert "warning: it no longer has SSL_CERT_FILE;" in said


@pytest.mark.parametrize("kind", [[], ["--cron"]])
@pytest.mark.parametrize(("folder", "is_missed"), [("/scratch/run", True), ("/run/user/1000", False)])
def test_only_a_runtime_folder_that_the_site_chose_is_missed(
    kind: list[str], folder: str, is_missed: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("site.yaml").write_text("{silo: a, slurm: {python: /p}}")
    command = ("agent", "service", "--site=site.yaml", "--state-dir=state", "-o", "written", *kind)
    monkeypatch.setenv("XDG_RUNTIME_DIR", folder)
    umbel(*command)
    monkeypatch.delenv("XDG_RUNTIME_DIR")
    assert ("no longer has XDG_RUNTIME_DIR" in umbel(*command)) == is_missed


@pytest.mark.parametrize("cron", [False, True])
def test_a_restart_keeps_variables_that_the_shell_lacks(
    cron: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("HTTPS_PROXY", raising=False)
    monkeypatch.setenv("https_proxy", "http://ada:it's%40\\\"$x@old.example.org")
    service = AgentService("hospital-a", tmp_path, [], cron)
    service.write(service.manager.file)
    monkeypatch.delenv("https_proxy")
    assert service.with_installed_variables().text == service.manager.file.read_text()
    monkeypatch.setenv("HTTPS_PROXY", "http://new.example.org")
    assert "old.example.org" not in service.with_installed_variables().text
