"""The process that runs one container, as the spec in a folder describes it. It needs no agent.

It pulls the image, starts the container, passes on TERM, and removes the container at its end.

The container's first process is `FIRST_PROGRAM`. It calls the runner at a Unix socket, and hands over a socket that
listens on the container's loopback, for the relay. In return it gets its command and its variables, which therefore
appear neither in a process list nor in the engine's records. This works with an image of any release.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from umbel.client.environment import variables
from umbel.common import exit_codes
from umbel.errors import CliError
from umbel_operator.agent.backends.container import command_line, engine
from umbel_operator.agent.backends.container.command_line import User
from umbel_operator.agent.backends.container.relay import Relay
from umbel_operator.agent.backends.container.spec import NOT_PULLED, NOT_STARTED, RELAY, STARTED, ContainerSpec, Mount

SOCKET = "container.sock"
SOCKET_INSIDE = "/run/umbel/runner.sock"
HOSTS = "/etc/hosts"
LOOK_SECONDS = 0.1
CALL_SECONDS = 60.0
FIRST_PROGRAM = f"""\
import json, os, socket
listener = socket.create_server(("127.0.0.1", 0))
runner = socket.socket(socket.AF_UNIX)
runner.connect({SOCKET_INSIDE!r})
socket.send_fds(runner, [b"listener"], [listener.fileno()])
command, variables = json.load(runner.makefile("rb"))
os.execvpe(command[0], command, dict(os.environ, **variables))
"""


def command(folder: Path, *, ends_with_caller: bool = False) -> list[str]:
    """Returns the command that runs the container of this folder."""
    return [sys.executable, "-P", "-m", __spec__.name, str(folder), *([str(os.getpid())] if ends_with_caller else [])]


class Runner:
    """Runs one container from outside it.

    ``parent``: the process whose end also ends the container; None if it is to outlive everyone.
    """

    def __init__(self, folder: Path, parent: int | None) -> None:
        self._folder = folder
        self._parent = parent
        self._spec = ContainerSpec.read(folder)
        self._child: subprocess.Popen[bytes] | None = None
        self._has_started = False
        self._is_stopping = False

    def stop(self) -> None:
        """The engine's command passes the signal on to the container."""
        self._is_stopping = True
        if self._child is not None:
            self._child.terminate()

    def run(self) -> int:
        """Returns the exit code. Raises EngineError, CliError or OSError."""
        spec = self._spec
        abilities = engine.ask_abilities(spec.program)
        user = engine.container_user()
        secrets = variables.from_files([f"{name}={file}" for name, file in spec.secrets.items()])
        self._prepare_mounts(user)

        pull = engine.pull_command(spec, abilities)
        if pull and self._run_child(pull):
            remedy = "the job's author has to push it, or this machine's administrator has to log the engine in"
            fault = "cannot be pulled or run" if abilities.kind == "apptainer" else "cannot be pulled"
            return self._give_up(NOT_PULLED, f"the image {spec.image} {fault}; {remedy}")

        abilities = engine.with_tried_limits(spec, abilities)
        unlimited = " or ".join(name for name in engine.LIMITS if name not in abilities.limits)
        if unlimited:
            print(f"umbel: {spec.program} cannot limit {unlimited} for this user", file=sys.stderr, flush=True)

        with _listening(self._folder) as calls, _hosts_file(self._folder, spec) as hosts:
            mounts = (*spec.mounts, Mount(str(self._folder / SOCKET), SOCKET_INSIDE), Mount(str(hosts), HOSTS))
            # Docker refuses a limit above the machine's number of processors.
            spec = replace(spec, mounts=mounts, cpus=min(spec.cpus, os.cpu_count() or 1))
            first = ("python3", "-I", "-S", "-c", FIRST_PROGRAM)
            line = command_line.run_command(spec, abilities, user, engine.identifier_of(self._folder), first)
            code = self._run_child(line, calls, {**spec.environment, **secrets})
        if not self._has_started:
            remedy = "check process.container in the site file, and that the image is one of `umbel build`"
            return self._give_up(NOT_STARTED, f"{spec.program} has not started the container; {remedy}")
        return code

    def _prepare_mounts(self, user: User) -> None:
        """Makes the container's own folders, and gives them to its user. Raises CliError for any other that is
        missing."""
        for mount in self._spec.mounts:
            source = Path(mount.source)
            if source.parent != self._folder:
                if not os.path.exists(source):
                    raise CliError(f"{source} is missing, or cannot be read; correct its path in the site file")
                continue
            source.mkdir(mode=0o700, exist_ok=True)
            if source.stat().st_uid != user.uid:
                for path in (*source.rglob("*"), source):
                    os.chown(path, user.uid, user.gid, follow_symlinks=False)

    def _run_child(
        self, line: Sequence[str], calls: socket.socket | None = None, environment: dict[str, str] | None = None
    ) -> int:
        """Returns the exit code as a shell reports it."""
        if self._is_stopping:
            return exit_codes.STOPPED
        child = self._child = subprocess.Popen(line, stdin=subprocess.DEVNULL)
        try:
            while child.poll() is None:
                is_orphan = self._parent is not None and os.getppid() != self._parent
                if is_orphan or (self._is_stopping and not self._has_started):
                    self._is_stopping = True
                    break
                with contextlib.suppress(TimeoutError, subprocess.TimeoutExpired):
                    if calls is not None and not self._has_started:
                        self._answer(calls.accept()[0], environment or {})
                        calls.close()
                    else:
                        child.wait(1.0 if self._parent or not self._has_started else None)
        finally:
            child.kill()
        code = child.wait()
        return code if code >= 0 else 128 - code

    def _answer(self, call: socket.socket, environment: dict[str, str]) -> None:
        """Answers the container's first process."""
        with call:
            call.settimeout(CALL_SECONDS)
            _, descriptors, _, _ = socket.recv_fds(call, 64, 1)
            if not descriptors:
                return
            listener = socket.socket(fileno=descriptors[0])
            relay = f"127.0.0.1:{listener.getsockname()[1]}"
            if self._spec.route is None:
                listener.close()
            else:
                Relay(listener, self._spec.route).start()
            arguments = [
                argument.replace(RELAY, relay) if argument.startswith("--server=") else argument
                for argument in self._spec.command
            ]
            call.sendall(json.dumps([arguments, environment]).encode())
        self._has_started = True
        (self._folder / STARTED).touch()

    def _give_up(self, code: int, message: str) -> int:
        if self._is_stopping:
            return exit_codes.STOPPED
        print(f"umbel: {message}", file=sys.stderr)
        return code


@contextlib.contextmanager
def _listening(folder: Path) -> Iterator[socket.socket]:
    (folder / SOCKET).unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as calls:
        with contextlib.chdir(folder):  # the whole path may be too long for a socket
            calls.bind(SOCKET)
        try:
            (folder / SOCKET).chmod(0o666)  # on the machine, the folder around it keeps others out
            calls.listen()
            calls.settimeout(LOOK_SECONDS)
            yield calls
        finally:
            (folder / SOCKET).unlink(missing_ok=True)


@contextlib.contextmanager
def _hosts_file(folder: Path, spec: ContainerSpec) -> Iterator[Path]:
    """A container without a network needs only its own name, and is not told those of the machine's network."""
    if command_line.opens_network(spec.options):
        yield Path(HOSTS)
        return
    file = folder / "container.hosts"
    file.write_text("127.0.0.1 localhost\n")
    file.chmod(0o644)
    try:
        yield file
    finally:
        file.unlink(missing_ok=True)


def main(folder: Path, parent: int | None) -> int:
    runner = Runner(folder, parent)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: runner.stop())
    try:
        return runner.run()
    except (engine.EngineError, CliError, OSError) as error:
        print(f"umbel: {error}", file=sys.stderr)
        return NOT_STARTED
    finally:
        with contextlib.suppress(engine.EngineError, OSError):  # the spec stays then, and the agent tries again
            engine.remove_container(folder)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), int(sys.argv[2]) if sys.argv[2:] else None))
