"""Finds and removes what `umbel agent service` has written on this machine."""

import contextlib
import os
import pwd
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

from umbel_operator.agent.backends.local import process_table
from umbel_operator.agent.maintenance.service_managers import (
    CRON_SCRIPT,
    STOP_SECONDS,
    CronManager,
    ServiceError,
    unit_file,
)


def service_files(silo: str, state_dir: Path) -> list[Path]:
    """Returns the unit and the script that start the agent in ``state_dir``, as far as they exist."""
    files = [state_dir / CRON_SCRIPT] if os.path.isfile(state_dir / CRON_SCRIPT) else []
    with contextlib.suppress(OSError):
        # A silo that has joined two hubs has two state directories, and the unit may be the other's.
        if _state_directory_in(unit_file(silo).read_text(errors="replace"), silo).resolve() == state_dir.resolve():
            files.append(unit_file(silo))
    return files


def remove_service(silo: str, state_dir: Path) -> Iterator[str]:
    """Stops and removes the service of the agent in ``state_dir``, and yields what it has done. Raises OSError or
    ServiceError."""
    unit = unit_file(silo)
    script = state_dir / CRON_SCRIPT
    files = service_files(silo, state_dir)
    if unit in files:
        is_disabled = _call_systemd("disable", "--now", unit.name)
        (unit.parent / "default.target.wants" / unit.name).unlink(missing_ok=True)
        unit.unlink()
        yield f"removed the service {unit}"
        if not (is_disabled and _call_systemd("daemon-reload")):
            yield (
                "systemd is not responding; if the service is running, log in and run: systemctl --user stop "
                f"{unit.stem}"
            )
    cron = CronManager(state_dir)
    try:
        has_removed_line = cron.remove_line()
    except ServiceError:  # the machine has no cron, or this user may not use it
        has_removed_line = False
    if has_removed_line:
        yield "removed the agent's line from your crontab"
    if script in files:
        script.unlink()
        yield f"removed {script}, so cron starts no agent"
        if not has_removed_line:
            yield "if a crontab still has its line, as on another login node, remove the line with `crontab -e`"
    cron.stop()
    if not (files or has_removed_line):
        yield "no service found for this agent; if you installed one elsewhere, remove it manually"


def groups_that_systemd_lacks() -> set[int]:
    """Returns the groups that this user has got since its service manager was started, and that services lack too."""
    if not process_table.PROC.is_dir():
        return set()
    for process in process_table.all_processes():
        command = process_table.command(process.pid)
        if command[1:2] == ["--user"] and command[0].endswith("systemd"):
            with contextlib.suppress(OSError, KeyError):
                lines = (process_table.PROC / str(process.pid) / "status").read_text().splitlines()
                status = {name: values.split() for name, _, values in (line.partition(":") for line in lines)}
                if int(status["Uid"][0]) == os.getuid():
                    user = pwd.getpwuid(os.getuid())
                    groups_then = map(int, (*status["Groups"], *status["Gid"]))
                    return set(os.getgrouplist(user.pw_name, user.pw_gid)).difference(groups_then)
    return set()


def _state_directory_in(unit: str, silo: str) -> Path:
    words = []
    for line in re.findall(
        r"^(?:ExecStart|Environment)=(.*)", unit.replace("%%", "%").replace("$$", "$"), re.MULTILINE
    ):
        with contextlib.suppress(ValueError):  # somebody has edited it
            words += shlex.split(line)
    values = dict(word.split("=", 1) for word in words if "=" in word)
    default = Path(values.get("XDG_STATE_HOME", "~/.local/state"), "umbel", silo)
    return Path(values.get("--state-dir", default)).expanduser()


def _call_systemd(*arguments: str) -> bool:
    """Returns whether it has worked."""
    command = ["systemctl", "--user", *arguments]
    try:
        subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=STOP_SECONDS)
    except OSError, subprocess.SubprocessError:
        return False
    return True
