"""Keeps the outlet of a machine or of a Slurm site running.

The outlet is a process of its own, so that clients go on while the agent is down. The agent opens the port and hands it
to that process. So the agent can report a wrong address itself, and connections wait there while the outlet starts.

An earlier agent's outlet may run on another login node, where no signal reaches it. So agents and outlets talk through
files in the state directory. A token is a hash of an outlet's settings.

outlet.token  the token of the outlet that should run; any other outlet ends itself
outlet.lock   locked by the outlet that runs, and contains its token
relay.port    its port, which the next outlet takes too, so that running clients find it
"""

import asyncio
import contextlib
import fcntl
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from importlib.metadata import version
from pathlib import Path

from umbel.wire.address import MAX_PORT, join
from umbel_operator.agent.outlet import machine
from umbel_operator.agent.settings.outlet import OutletSettings
from umbel_operator.agent.storage.directory import StateDirectory, rotate_large_log, write
from umbel_operator.api.names import short_hash
from umbel_operator.service import logs

PORT_FILE = "relay.port"
LOCK_FILE = "outlet.lock"
LOG_FILE = "outlet.log"
VARIABLE_SUFFIXES = ("_proxy", "ssl_cert_file", "ssl_cert_dir")  # of the environment variables that the outlet reads
HANDOVER_SECONDS = 30  # for an earlier outlet to end


@contextlib.asynccontextmanager
async def open_outlet(
    settings: OutletSettings, directory: StateDirectory, on_address: Callable[[str], object], *, entrance: bool = False
) -> AsyncIterator[None]:
    """Starts the outlet, and restarts it whenever it exits.

    Args:
        on_address: Called with the HOST:PORT at which clients reach the outlet, which a restart may change.
        entrance: Whether the silo has joined through an entrance.

    Raises:
        OSError: The first start fails.
    """
    outlet = OutletProcess(settings, directory, entrance)

    async def supervise() -> None:
        while True:
            await asyncio.sleep(machine.POLL_SECONDS)
            try:
                on_address(await outlet.ensure_running())
            except OSError as error:
                logs.warning("failed to restart the outlet", error=str(error))

    on_address(await outlet.ensure_running())
    supervisor = asyncio.create_task(supervise())
    try:
        yield
    finally:
        supervisor.cancel()
        outlet.stop_if_unused()
        await asyncio.gather(supervisor, return_exceptions=True)


def dismiss(directory: StateDirectory) -> None:
    """Makes the outlet end, if there is one."""
    with contextlib.suppress(OSError):
        (directory.path / machine.WANTED).unlink()


def is_missing(folder: Path) -> bool:
    """Whether an outlet should run in this state directory, and none holds the lock."""
    try:
        with (folder / LOCK_FILE).open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    return (folder / machine.WANTED).exists()


class OutletProcess:
    """The outlet's process, which this agent or an earlier one has started."""

    def __init__(self, settings: OutletSettings, directory: StateDirectory, entrance: bool) -> None:
        self._settings = settings
        self._directory = directory
        self._folder = directory.path
        self._entrance = entrance
        self._token = _token(settings, entrance)
        self._child: subprocess.Popen[bytes] | None = None

    async def ensure_running(self) -> str:
        """Starts the outlet, unless one with the same settings runs. Returns its address. Raises OSError."""
        if self._child is not None:
            self._child.poll()  # reaps it if it has ended
        if machine.read(self._folder / machine.WANTED) != self._token:
            write(self._folder / machine.WANTED, self._token)
        rotate_large_log(self._folder / LOG_FILE)
        for _ in range(HANDOVER_SECONDS):
            if not await self._start_or_adopt():
                await asyncio.sleep(1)
                continue
            port = self._stored_port()
            if port is not None:
                return join(self._settings.advertised_host(socket.gethostname()), port)
        raise OSError(f"a previous outlet is still running; stop the process that holds {self._folder / LOCK_FILE}")

    def stop_if_unused(self) -> None:
        """Ends the outlet, unless a client still needs it."""
        with contextlib.suppress(OSError):
            if machine.is_needed(self._directory.all()):
                return
            dismiss(self._directory)
            if self._child is not None:
                self._child.kill()
                self._child.wait()

    async def _start_or_adopt(self) -> bool:
        """Returns False while an outlet with other settings runs."""
        with _open_private(self._folder / LOCK_FILE, os.O_RDWR) as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                running_token = os.pread(lock, 100, 0)
                return running_token == self._token.encode()
            await self._start(lock)
            return True

    async def _start(self, lock: int) -> None:
        sockets = await self._open_port()
        try:
            port = sockets[0].getsockname()[1]
            write(self._folder / PORT_FILE, f"{port}\n")
            os.ftruncate(lock, 0)
            os.pwrite(lock, self._token.encode(), 0)
            os.fsync(lock)
            self._child = self._spawn(lock, sockets)
        finally:
            for listening in sockets:
                listening.close()
        logs.info("the outlet is listening", address=join(self._settings.host, port), name=str(self._folder / LOG_FILE))

    async def _open_port(self) -> list[socket.socket]:
        """Listens at the site file's port. If that is 0, it takes the last outlet's port, or else any free one."""
        host = self._settings.host
        last_port = self._stored_port()
        if self._settings.port or last_port is None:
            return await _listen(host, self._settings.port)
        with contextlib.suppress(OSError):
            return await _listen(host, last_port)
        sockets = await _listen(host, 0)
        port = sockets[0].getsockname()[1]
        logs.warning("the outlet's port was in use; restarting clients with a new port", name=str(port))
        return sockets

    def _spawn(self, lock: int, sockets: list[socket.socket]) -> subprocess.Popen[bytes]:
        """Starts the outlet process, which inherits the lock and the sockets and holds them until it ends."""
        start = machine.OutletStart(
            directory=str(self._folder),
            token=self._token,
            agent=os.getpid(),
            sockets=[listening.fileno() for listening in sockets],
            connections=self._settings.connections,
            entrance=self._entrance,
        )
        with _open_private(self._folder / LOG_FILE, os.O_WRONLY | os.O_APPEND) as log:
            return subprocess.Popen(
                [sys.executable, "-P", "-m", machine.__name__, start.text()],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=(lock, *start.sockets),
                start_new_session=True,
            )

    def _stored_port(self) -> int | None:
        text = machine.read(self._folder / PORT_FILE).strip()
        if text.isdecimal() and 0 < int(text) <= MAX_PORT:
            return int(text)
        return None


def _token(settings: OutletSettings, entrance: bool) -> str:
    """Returns a hash of everything whose change needs a new outlet."""
    variables = sorted((name, value) for name, value in os.environ.items() if name.lower().endswith(VARIABLE_SUFFIXES))
    return short_hash(repr((version("umbel-operator"), socket.gethostname(), settings, entrance, variables)))


@contextlib.contextmanager
def _open_private(path: Path, flags: int) -> Iterator[int]:
    descriptor = os.open(path, flags | os.O_CREAT, 0o600)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


async def _listen(host: str, port: int) -> list[socket.socket]:
    """Returns a listening socket for each address of the host. Raises OSError."""
    # asyncio resolves the name and binds the sockets. Its server is not needed.
    server = await asyncio.get_running_loop().create_server(asyncio.Protocol, host, port, start_serving=False)
    with contextlib.closing(server):
        sockets = [bound.dup() for bound in server.sockets]
    for bound in sockets:
        bound.listen()
    return sockets
