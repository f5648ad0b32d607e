"""Starts a client under a small shell that records its exit status, also while no agent runs, and ends it.

The shell leads a session of its own. First it records its process, and last how the client ended. The token of the
start is in its command line, and in the environment of everything that it starts. So a later agent finds these
processes, and cannot mistake another process for one of them.
"""

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from umbel.common import files
from umbel_operator.agent.backends.container.spec import AWAITED_GPUS, SPEC, STARTED
from umbel_operator.agent.backends.local import client_command, process_table
from umbel_operator.agent.backends.local.process_table import ProcessEntry
from umbel_operator.agent.storage.directory import LOG, STATE, remove

PID = "pid"
EXIT = "exit"
ATTEMPT = "UMBEL_ATTEMPT"

# Service managers may send TERM to the whole session. The shell survives that, to record how the client ended. The
# client does not inherit the trap.
SHELL = """trap : TERM INT HUP
cat /proc/sys/kernel/random/boot_id /proc/$$/stat >"$1/pid.new" && mv "$1/pid.new" "$1/pid"
folder=$1
shift
"$@"
code=$?
echo $code >"$folder/exit.new" && mv "$folder/exit.new" "$folder/exit"
"""


@dataclass(frozen=True, slots=True)
class Exit:
    """The end of a client's process. ``code`` is the exit code as a shell reports it: 128 and more for a signal."""

    code: int
    at: float


@dataclass(frozen=True, slots=True)
class ProcessState:
    """The observed state of one start of a client. A container counts as alive as long as it may exist.

    Attributes:
        leader: Whether the shell that leads the session is alive.
        alive: Whether any process of the session is alive.
        exit: How the client exited, if that was recorded.
        starting: Whether the client has not begun to run yet.
        awaited_gpus: The kinds of GPU for which the client waits.
    """

    leader: bool = False
    alive: bool = False
    exit: Exit | None = None
    starting: bool = False
    awaited_gpus: str = ""


def observe(folder: Path, token: str) -> ProcessState:
    """Returns the state of the client's start that has this token.

    Raises:
        OSError: If the state cannot be read.
    """
    leader = _find_leader(folder, token)
    leader_lives = leader is not None and process_table.is_alive(leader)
    has_orphans = leader is not None and not leader_lives and bool(_list_session(leader, folder, token))
    is_alive = leader_lives or has_orphans or files.exists(folder / SPEC)
    return ProcessState(leader_lives, is_alive, _read_exit(folder), _is_starting(folder), _read_awaited_gpus(folder))


def read_fingerprint(folder: Path, token: str) -> object:
    """Returns a value that changes when the client starts or ends. It is cheap enough to be read every second."""
    leader = _find_leader(folder, token)
    leader_lives = leader is not None and process_table.is_alive(leader)
    return leader_lives, _read_exit(folder), _is_starting(folder), _read_awaited_gpus(folder)


def _read_awaited_gpus(folder: Path) -> str:
    try:
        return (folder / AWAITED_GPUS).read_text()
    except FileNotFoundError:
        return ""


def _is_starting(folder: Path) -> bool:
    return (folder / SPEC).exists() and not (folder / STARTED).exists()


def forget_last_start(folder: Path) -> None:
    """Removes what the previous start has recorded."""
    remove(folder, (PID, EXIT))


def start(folder: Path, token: str, words: Sequence[str], environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
    """Starts the client. The caller has to poll the returned process now and then, so that it does not stay a zombie.
    Raises OSError."""
    log = os.open(folder / LOG, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    try:
        return subprocess.Popen(
            ["/bin/sh", "-c", SHELL, marker(token), str(folder), *words],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=folder / STATE,
            env={**environment, ATTEMPT: token},
            start_new_session=True,
            umask=0o077,
        )
    finally:
        os.close(log)


def stop(folder: Path, token: str) -> None:
    """Sends TERM to the client alone. It still needs the processes that it has started, such as those that load its
    data, to finish its work."""
    leader = _find_leader(folder, token)
    members = _list_session(leader, folder, token) if leader is not None else []
    clients = {process.pid for process in members if _is_client(process.pid, token)}
    # A forked worker has the client's command line too.
    outermost = [process for process in members if process.pid in clients and process.parent not in clients]
    # A container's runner is no client, but passes the signal on.
    children_of_shell = [process for process in members if leader is not None and process.parent == leader.pid]
    for process in outermost or children_of_shell:
        process_table.send_signal(process, signal.SIGTERM)


def kill(folder: Path, token: str) -> None:
    """Kills all processes of the session."""
    leader = _find_leader(folder, token)
    for process in _list_session(leader, folder, token) if leader is not None else ():
        process_table.send_signal(process, signal.SIGKILL)


def marker(token: str) -> str:
    return f"umbel-client-{token}"


def _is_client(pid: int, token: str) -> bool:
    """Whether the process is the client itself, and not a script that the site file names as python and that starts
    it."""
    words = process_table.command(pid)
    return words[1:5] == [*client_command.python("")[1:], "client"] and token in words


def _list_session(leader: ProcessEntry, folder: Path, token: str) -> list[ProcessEntry]:
    """Returns the processes of the session. Once its leader is dead, another session may have the same number."""
    session = process_table.session_of(leader)
    if process_table.is_alive(leader):
        return session
    return [process for process in session if process_table.is_marked(process.pid, f"{ATTEMPT}={token}", folder)]


def _find_leader(folder: Path, token: str) -> ProcessEntry | None:
    """Returns the session's leader, dead or alive. A shell that has not recorded itself yet is found by its command
    line."""
    try:
        boot_id, _, stat = (folder / PID).read_text().partition("\n")
    except FileNotFoundError:
        marked = (
            process for process in process_table.all_processes() if marker(token) in process_table.command(process.pid)
        )
        return next((process for process in marked if process.session == process.pid), None)
    return process_table.parse(stat) if boot_id == process_table.read_boot_id() else None


def _read_exit(folder: Path) -> Exit | None:
    try:
        path = folder / EXIT
        return Exit(int(path.read_text()), path.stat().st_mtime)
    except FileNotFoundError, ValueError:
        return None
