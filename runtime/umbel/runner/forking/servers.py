"""Starts and ends the fork servers of a run."""

import contextlib
import fcntl
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from umbel.common.processes import forks
from umbel.common.processes.popen import start_module
from umbel.errors import CliError
from umbel.runner import variables

if TYPE_CHECKING:  # `ahead` runs before the command's slow imports
    from umbel.job import Spec

SWITCH = "UMBEL_FORK"
END_SECONDS = 2.0  # a fork server needs longer only if it is in the middle of an import
TITLE_BYTES = 2048  # a fork writes its own command line over that of the fork server, which must have room for it

SERVER = ("umbel.cli.start", "umbel.cli.main", "umbel.cli.server", "umbel.server.app")
CLIENT = ("umbel.cli.start", "umbel.cli.main", "umbel.cli.client")
TRANSPORTS = {"grpcs": "umbel.wire.grpc.transport", "https": "umbel.wire.http.transport"}
USER_CODE = ("umbel.client.usercode.request_loop", "numpy.random")
SCRIPT = ("umbel.client.scripts.start", "umbel.script.evaluating_run", "umbel.script.loop_run", "numpy.random")
ANALYSIS = ("umbel.client.usercode.question_requests", "umbel.analytics.driver", "umbel.tables.table")
# pandas imports pyarrow, whose allocator would start a thread that no fork inherits.
NO_THREADS = {"JE_ARROW_MALLOC_CONF": "background_thread:false"}


@dataclass(frozen=True, slots=True)
class ForkServers:
    """The sockets to the fork servers of a run. Where one is None, processes are started as new Pythons."""

    server: socket.socket | None = None
    clients: socket.socket | None = None
    user_code: socket.socket | None = None


def wanted() -> bool:
    """Whether processes are forked. Raises CliError.

    They are only on Linux: the system libraries of macOS, which NumPy uses, are not safe in a forked process.
    """
    value = os.environ.get(SWITCH) or "1"
    if value not in ("0", "1"):
        raise CliError(
            f"{SWITCH} is {value!r}; set it to 0 to start each process in a new interpreter, or to 1 to fork"
        )
    return value == "1" and sys.platform == "linux"


class _ForkServer:
    """A running fork server. Its output is discarded: if it fails, the process that is started in place of a fork
    reports the same error.

    Args:
        safe_path: Whether the working directory is left out of ``sys.path``, for the server and all its forks.
    """

    def __init__(
        self,
        modules: Sequence[str],
        folders: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        *,
        safe_path: bool = False,
    ) -> None:
        self.socket, theirs = map(_above_streams, socket.socketpair(type=socket.SOCK_SEQPACKET))
        with theirs:
            arguments = (str(theirs.fileno()), ",".join(modules), json.dumps(folders), " " * TITLE_BYTES)
            self._process = start_module(
                "umbel.runner.forking",
                arguments,
                {**(environment or variables.for_children()), **NO_THREADS},
                safe_path=safe_path,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                process_group=0,  # Ctrl-C at the terminal is for the supervisor
            )

    def __enter__(self) -> socket.socket:
        return self.socket

    def __exit__(self, *_: object) -> None:
        self.socket.shutdown(socket.SHUT_WR)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(END_SECONDS)
        self.kill()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        self.socket.close()


_ahead: list[_ForkServer] = []  # the one that `ahead` has started, until a run takes it over


@contextlib.contextmanager
def ahead() -> Iterator[None]:
    """Starts the fork server for the job's server at once, so that it imports while `umbel run` itself does."""
    with contextlib.suppress(CliError):  # the command reports it
        if wanted():
            _ahead.append(_ForkServer(SERVER))
    try:
        yield
    finally:
        if _ahead:
            _ahead.pop().kill()


@contextlib.contextmanager
def started(folder: str, scheme: str, spec: Spec) -> Iterator[ForkServers]:
    """Runs the fork servers during the block.

    Args:
        folder: The folder with the user's modules.
        scheme: The scheme of the URL that clients connect to.
    """
    if not wanted():
        yield ForkServers()
        return
    modules = (*USER_CODE, *(SCRIPT if spec.app.script else ()), *(ANALYSIS if spec.analysis else ()))
    with contextlib.ExitStack() as stack:
        yield ForkServers(
            server=stack.enter_context(_ahead.pop() if _ahead else _ForkServer(SERVER)),
            clients=stack.enter_context(_ForkServer((*CLIENT, TRANSPORTS[scheme]))),
            user_code=stack.enter_context(_ForkServer(modules, _folders(folder, spec))),
        )


@contextlib.contextmanager
def for_scripts(folder: str, spec: Spec, environment: Mapping[str, str]) -> Iterator[None]:
    """Runs a fork server for the scripts that this process starts with ``environment`` during the block."""
    is_useful = spec.app.script and wanted()
    server = _ForkServer(SCRIPT, _folders(folder, spec), environment, safe_path=True) if is_useful else None
    with server or contextlib.nullcontext() as connection, forks.using(connection):
        yield


def _folders(folder: str, spec: Spec) -> list[str]:
    """Returns the folders that the user's code has on its import path."""
    return [folder, os.path.dirname(os.path.join(folder, spec.app.script))] if spec.app.script else [folder]


def _above_streams(end: socket.socket) -> socket.socket:
    """If the shell has closed a standard stream, a new socket gets its number, which a child needs for the stream."""
    with end:
        moved = socket.socket(fileno=fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, 3))
    moved.setblocking(True)  # whatever default timeout the caller of `umbel.run` has set
    return moved
