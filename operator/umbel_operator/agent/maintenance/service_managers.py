"""Starts and stops the agent's service, with the user's systemd or with cron."""

import os
import pwd
import shutil
import signal
import subprocess
import time
from pathlib import Path
from typing import Protocol

from umbel.errors import UmbelError
from umbel_operator.agent.backends.local import process_table
from umbel_operator.agent.maintenance import service

CRON_SCRIPT = "agent.sh"  # in the state directory
CRON_LOCK = "cron.lock"  # there too; the line in the crontab names it
LOG_FILE = "agent.log"
CRON_DAEMONS = ("cron", "crond")
STOP_SECONDS = 120.0  # systemd kills a service after 90 s
POLL_SECONDS = 0.1


class ServiceError(UmbelError):
    """The agent's service cannot be started or stopped. The message is one line with a remedy."""


class ServiceManager(Protocol):
    """Keeps one agent running. The methods raise ServiceError or OSError.

    Attributes:
        file: The unit file or script, which must be written before `start` is called.
    """

    file: Path

    @property
    def log(self) -> str:
        """The file that has the agent's log, or the command that prints it."""
        ...

    def check(self) -> None:
        """Checks that this user can have such a service on this machine. Changes nothing.

        Raises:
            ServiceError: If the user cannot.
        """
        ...

    def start(self) -> None:
        """Starts the agent now, and whenever the machine starts."""
        ...

    def stop(self) -> None:
        """Returns when the agent has ended, if this manager runs one. Its clients go on."""
        ...

    def is_running(self) -> bool: ...

    def read_last_log_line(self) -> str: ...

    def outlast_logout(self) -> str:
        """Lets the agent outlast a logout and a restart. Returns a warning if only root can do that, or else ""."""
        ...


def unit_file(silo: str) -> Path:
    units = Path(os.environ.get("XDG_CONFIG_HOME") or "~/.config").expanduser() / "systemd/user"
    return units / f"umbel-agent-{silo}.service"


class SystemdManager:
    """A unit of the user's own systemd."""

    def __init__(self, silo: str, state_dir: Path) -> None:
        self.file = unit_file(silo)
        self._state_dir = state_dir

    @property
    def log_file(self) -> Path | None:
        """The file to which the agent logs, or None for the journal. An installed unit keeps its choice.

        A volatile journal, which is RHEL's default, has no files per user, so only administrators can read it.
        """
        if not (self._state_dir.is_dir() and str(self._state_dir).isprintable()):
            return None
        try:
            uses_file = service.LOGS_TO_FILE in self.file.read_text(errors="replace")
        except OSError:
            uses_file = not _read_journal()
        return self._state_dir / LOG_FILE if uses_file else None

    @property
    def log(self) -> str:
        if log_file := self.log_file:
            return str(log_file)
        if _read_journal():
            return f"journalctl --user-unit {self.file.stem}"
        return f"sudo journalctl _SYSTEMD_USER_UNIT={self.file.name}"

    def check(self) -> None:
        answer = _run("systemctl", "--user", "show", "--property=Version")
        if answer.returncode:
            remedy = "log in directly as this user, without su or sudo, or add --cron"
            raise ServiceError(f"systemd runs no services for this user ({_last_line(answer.stderr)}); {remedy}")

    def start(self) -> None:
        self._call("daemon-reload")
        self._call("enable", "--now", self.file.name)

    def stop(self) -> None:
        if self.file.exists():
            self._call("daemon-reload")  # systemd may not know the unit yet
            self._call("stop", self.file.name)

    def is_running(self) -> bool:
        return _run("systemctl", "--user", "is-active", self.file.name).returncode == 0

    def read_last_log_line(self) -> str:
        if log_file := self.log_file:
            return _read_last_line(log_file)
        # Unlike --unit, this match leaves out what systemd itself says about the unit.
        return _read_journal(f"_SYSTEMD_USER_UNIT={self.file.name}")

    def outlast_logout(self) -> str:
        user = pwd.getpwuid(os.getuid()).pw_name
        if _run("loginctl", "show-user", user, "--property=Linger").stdout.strip() == "Linger=yes":
            return ""
        if _run("loginctl", "--no-ask-password", "enable-linger", user).returncode == 0:
            return ""
        return f"the agent stops when you log out; to keep it running, have root run: loginctl enable-linger {user}"

    def _call(self, *arguments: str) -> None:
        answer = _run("systemctl", "--user", *arguments)
        if answer.returncode:
            raise ServiceError(f"systemctl --user {' '.join(arguments)}: {_last_line(answer.stderr)}")


class CronManager:
    """A line in the user's crontab, which starts the agent under `flock` unless it runs."""

    def __init__(self, state_dir: Path) -> None:
        self.file = state_dir / CRON_SCRIPT
        self.log = str(state_dir / LOG_FILE)
        self._lock = state_dir / CRON_LOCK

    def check(self) -> None:
        for program, package in (("crontab", "cron"), ("flock", "util-linux")):
            if shutil.which(program) is None:
                raise ServiceError(f"--cron: {program} is not on the PATH; have root install {package}")
        if not str(self.file).isprintable():
            raise ServiceError(
                f"--cron: a crontab cannot contain the path {str(self.file)!r}; choose another --state-dir"
            )
        _read_crontab()

    def start(self) -> None:
        others = [line for line in _read_crontab() if not service.names_file(line, self._lock)]
        _write_crontab([*others, service.crontab(str(self.file), str(self._lock), self.log)])
        # Cron would take up to five minutes. The agent gets no more of this shell's variables than cron would give it.
        environment = {name: os.environ[name] for name in ("HOME", "LOGNAME", "PATH") if name in os.environ}
        with open(self.log, "ab") as log:
            subprocess.Popen(
                service.under_lock(str(self.file), str(self._lock)),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd="/",
                env=environment,
                start_new_session=True,
            )

    def stop(self) -> None:
        holders = self._find_lock_holders()
        end = time.monotonic() + STOP_SECONDS
        signaled = set()
        while any(map(process_table.is_alive, holders)):
            if time.monotonic() > end:
                raise ServiceError(f"the agent started by cron did not stop; see {self.log}")
            for process in process_table.all_processes():  # `flock` ends with its child, the agent
                if process.pid not in signaled and any(process.parent == holder.pid for holder in holders):
                    process_table.send_signal(process, signal.SIGTERM)
                    signaled.add(process.pid)
            time.sleep(POLL_SECONDS)

    def remove_line(self) -> bool:
        """Takes the agent's line out of the crontab. Returns whether there was one."""
        lines = _read_crontab()
        others = [line for line in lines if not service.names_file(line, self._lock)]
        if others != lines:
            _write_crontab(others)
        return others != lines

    def is_running(self) -> bool:
        return bool(self._find_lock_holders())

    def read_last_log_line(self) -> str:
        return _read_last_line(Path(self.log))

    def outlast_logout(self) -> str:
        if any(_program_of(process.pid) in CRON_DAEMONS for process in process_table.all_processes()):
            return ""
        remedy = "have root run: systemctl enable --now cron (on RHEL: crond)"
        return f"no cron daemon found, so nothing starts the agent after a logout or a restart; {remedy}"

    def _find_lock_holders(self) -> list[process_table.ProcessEntry]:
        if not process_table.PROC.is_dir():
            return []
        return [
            process
            for process in process_table.all_processes()
            if _program_of(process.pid) == "flock" and str(self._lock) in process_table.command(process.pid)
        ]


def _read_journal(*matches: str) -> str:
    """Returns this user's last matching line, or "". With --user, journalctl would skip a volatile journal."""
    return _last_line(
        _run("journalctl", "--quiet", "--output=cat", "--lines=1", f"_UID={os.getuid()}", *matches).stdout
    )


def _read_last_line(file: Path) -> str:
    try:
        with file.open("rb") as log:
            log.seek(max(0, file.stat().st_size - 4096))
            return _last_line(log.read().decode(errors="replace"))
    except FileNotFoundError:  # the agent was never started
        return ""


def _program_of(pid: int) -> str:
    return os.path.basename(next(iter(process_table.command(pid)), ""))


def _read_crontab() -> list[str]:
    """Returns its lines. A crontab that cannot be read must not pass for an empty one, which would replace it."""
    answer = _run("crontab", "-l")
    if answer.returncode and "no crontab for" not in answer.stderr:
        raise ServiceError(
            f"your crontab cannot be read ({_last_line(answer.stderr)}); ask root for permission to use cron"
        )
    return answer.stdout.removesuffix("\n").split("\n") if answer.stdout else []


def _write_crontab(lines: list[str]) -> None:
    answer = _run("crontab", "-", text="".join(f"{line}\n" for line in lines))
    if answer.returncode:
        raise ServiceError(f"your crontab cannot be written ({_last_line(answer.stderr)}); try `crontab -e`")


def _run(*command: str, text: str = "") -> subprocess.CompletedProcess[str]:
    """A program that is missing or does not answer counts as one that has failed. Its messages are in English."""
    environment = {**os.environ, "LC_ALL": "C"}
    try:
        done = subprocess.run(
            command, input=os.fsencode(text), capture_output=True, timeout=STOP_SECONDS, env=environment, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return subprocess.CompletedProcess(command, 1, "", str(error))
    return subprocess.CompletedProcess(command, done.returncode, os.fsdecode(done.stdout), os.fsdecode(done.stderr))


def _last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2]
