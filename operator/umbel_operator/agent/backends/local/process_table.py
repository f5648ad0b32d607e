"""The machine's processes, from Linux' /proc. A process is identified by its number and its start time."""

import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

PROC = Path("/proc")
DEAD = ("Z", "X")  # the states of a zombie, and of a process that is being removed


@dataclass(frozen=True, slots=True)
class ProcessEntry:
    """One process in the machine's process table.

    ``start`` is in clock ticks since the machine was started. A process id may be reused, but not with the same start.
    """

    pid: int
    state: str
    session: int
    start: int
    parent: int = 0


def parse(stat: str) -> ProcessEntry | None:
    """Parses a line of /proc/PID/stat. The name in parentheses may contain anything."""
    head, _, tail = stat.rpartition(")")
    fields = tail.split()
    try:
        return ProcessEntry(
            pid=int(head.split(" ", 1)[0]),
            state=fields[0],
            parent=int(fields[1]),
            session=int(fields[3]),
            start=int(fields[19]),
        )
    except IndexError, ValueError:
        return None


def entry(pid: int) -> ProcessEntry | None:
    """Returns None if there is no such process, or if it is a zombie."""
    try:
        process = parse((PROC / str(pid) / "stat").read_text())
    except OSError, UnicodeDecodeError:
        return None
    return process if process is not None and process.state not in DEAD else None


def command(pid: int) -> list[str]:
    try:
        return (PROC / str(pid) / "cmdline").read_bytes().decode("utf-8", "replace").split("\0")
    except OSError:
        return []


def all_processes() -> Iterator[ProcessEntry]:
    for path in PROC.iterdir():
        if path.name.isdigit():
            process = entry(int(path.name))
            if process is not None:
                yield process


def read_boot_id() -> str:
    """Returns the id of the machine's last start, because process numbers begin again with each."""
    return (PROC / "sys/kernel/random/boot_id").read_text().strip()


def is_alive(process: ProcessEntry) -> bool:
    current = entry(process.pid)
    return current is not None and current.start == process.start


def session_of(leader: ProcessEntry) -> list[ProcessEntry]:
    """Returns the living processes of the session that ``leader``, dead or alive, has led. The kernel does not reuse
    the session's number while any of its processes lives. After that, another process may lead a session with the same
    number."""
    current = entry(leader.pid)
    if current is not None and current.start != leader.start:
        return []
    return [process for process in all_processes() if process.session == leader.pid and process.start >= leader.start]


def is_marked(pid: int, variable: str, folder: Path) -> bool:
    """Whether a process was started with ``variable`` (NAME=value) in its environment, or works in ``folder``."""
    try:
        environment = (PROC / str(pid) / "environ").read_bytes().split(b"\0")
        return variable.encode() in environment or (PROC / str(pid) / "cwd").readlink().is_relative_to(folder)
    except OSError:
        return False


def send_signal(process: ProcessEntry, number: signal.Signals) -> None:
    """Sends a signal to this process, and not to a later one with the same number."""
    with contextlib.suppress(ProcessLookupError):
        if not _sent_by_descriptor(process, number) and is_alive(process):
            os.kill(process.pid, number)


def _sent_by_descriptor(process: ProcessEntry, number: signal.Signals) -> bool:
    """Returns False where a process has no descriptor. Raises ProcessLookupError."""
    if sys.platform != "linux":
        return False
    try:
        handle = os.pidfd_open(process.pid)
    except ProcessLookupError:
        raise
    except OSError, AttributeError:  # before Linux 5.3, or with a Python from conda, which lacks the function
        return False
    try:
        if is_alive(process):
            signal.pidfd_send_signal(handle, number)
    finally:
        os.close(handle)
    return True
