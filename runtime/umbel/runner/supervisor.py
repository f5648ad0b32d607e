"""Keeps the server and the clients of a run alive until the job has ended.

`restarts` decides whether a process that has ended is started again. The outcome of the job comes from the server's
exit code and stored status. The supervisor itself ends a job in which too many clients have failed to reach the quorum,
and one whose server hangs beyond the job's deadline.
"""

import asyncio
import contextlib
import math
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import urlsplit

from umbel.client.reporting import notices
from umbel.common import files
from umbel.common.contracts import exit_codes, job_states
from umbel.common.contracts.error_lines import find_error_text
from umbel.common.contracts.failure_report import Failure
from umbel.common.processes.spawn import Spawned
from umbel.manifest.preparation import KEPT
from umbel.rounds.reasons import DEADLINE_EXCEEDED, PREFLIGHT, PROGRAM_COMPLETE, RELEASING, TOO_FEW_EXAMPLES
from umbel.runner import final_rows, processes
from umbel.runner.forking.servers import ForkServers
from umbel.runner.identities import Identities
from umbel.runner.processes import CommandLines
from umbel.runner.progress import Presenter, Status
from umbel.runner.restarts import GaveUp, RestartLater, Restarts, WorkDone, shortfall
from umbel.runner.status_reader import StatusReader, read_endpoints, read_stored
from umbel.server import final_status
from umbel.server.options import FAILED_MARK
from umbel.status.decoder import MalformedStatus, find_failure_code

POLL_SECONDS = 0.2
START_POLL_SECONDS = 0.02  # until the server listens, because the clients are started only then
STORE_SECONDS = 30.0  # for the clients to store the final model after the server has ended
LEAVE_SECONDS = 3.0  # the same after a failure, when there is no model; a client that came late never hears of it
STOP_SECONDS = 15.0  # between TERM and KILL
OVERDUE_SECONDS = 120.0  # after the job's deadline, for the server to store the round that it is closing
SLOW_START_SECONDS = 60.0  # after which a message says what the run waits for
SERVER_DONE = frozenset({exit_codes.DONE, exit_codes.FAILED})
CLIENT_DONE = frozenset({exit_codes.DONE})
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass(frozen=True, slots=True)
class RunResult:
    """The way in which a run has ended.

    Attributes:
        outcome: Complete, Failed, Stopped or Misconfigured.
        status: The server's last status.
        failures: Why clients have ended for good, as far as that is known.
        disk_full: The server or a silo on this machine could not go on, because of its disk.
    """

    outcome: str
    reason: str
    status: Status | None
    failures: Mapping[str, Failure] = field(default_factory=dict)
    disk_full: bool = False


class Supervisor:
    """The parent of a run's server and clients. It starts them, restarts them, and finds out how the job has ended.

    Args:
        silos: The dataset of each silo.
        port: The server's port for clients, or 0 for any free one.
        awaited: The silos that the server waits for as long as their first process lives.
        deadline: The job's ``activeDeadlineSeconds``.
        fork_servers: The servers that fork the processes. With None, each is started as a new Python.
        preflight: The job's ``spec.preflight``.
        outside_quorum: The silos that do not count toward the quorum.
    """

    def __init__(
        self,
        commands: CommandLines,
        identities: Identities,
        silos: Mapping[str, str],
        *,
        quorum: int,
        port: int,
        presenter: Presenter,
        awaited: Collection[str] = (),
        deadline: float = math.inf,
        fork_servers: ForkServers | None = None,
        preflight: bool = False,
        outside_quorum: Collection[str] = (),
    ) -> None:
        self._counting = silos.keys() - set(outside_quorum)
        self._preflight = preflight
        self._fork_servers = fork_servers or ForkServers()
        self._deadline = deadline
        self._listens_since = math.inf  # of the newest server process
        self._commands = commands
        self._identities = identities
        self._silos = silos
        self._quorum = quorum
        self._port = port
        self._presenter = presenter
        self._awaited = {name: str(place) for place, name in enumerate(silos) if name in awaited}
        self._run = commands.run
        self._running: dict[str, Spawned] = {}
        self._failed: dict[str, str] = {}
        self._failures: dict[str, Failure] = {}
        self._disk_full = False
        self._earlier_notices = {name: notices.read(self._run.silo_state(name))[1] for name in silos}
        self._address = ""
        self._server_finished = False  # it has ended the job, and so has told the clients
        self._ready = asyncio.Event()
        self._stopping = asyncio.Event()
        self._end: asyncio.Future[tuple[str, str]] = asyncio.get_running_loop().create_future()
        self._status: Status | None = None
        self._has_told_malformed = False
        self._reader = StatusReader(identities.observer_credentials, identities.server_name)

    async def run(self) -> RunResult:
        """Run until the job has ended, or until it is interrupted. At the end, no process of the run is left."""
        with reserved_port(self._port) as self._port:
            return await self._watch()

    async def _watch(self) -> RunResult:
        loop = asyncio.get_running_loop()
        # Only the main thread gets signals. Those that are ignored, as by nohup, stay ignored.
        here = threading.current_thread() is threading.main_thread()
        signals = [number for number in STOP_SIGNALS if here and signal.getsignal(number) is not signal.SIG_IGN]
        for number in signals:
            loop.add_signal_handler(number, self.interrupt)
        self._run.endpoints.unlink(missing_ok=True)
        due = self._identities.issue()
        self._list_awaited()
        watchers = [
            asyncio.create_task(watcher) for watcher in (self._poll(), self._renew(due), self._note_slow_start())
        ]
        server = asyncio.create_task(self._keep_server())
        local = [name for name in self._silos if name not in self._run.facts.remote]
        clients = [asyncio.create_task(self._keep_client(name)) for name in local]
        try:
            await self._until_ended([*watchers, server, *clients])
            if clients and self._end.result()[0] in job_states.ENDED and self._server_finished and self._ready.is_set():
                has_model = self._end.result()[0] == job_states.COMPLETE
                await asyncio.wait(clients, timeout=STORE_SECONDS if has_model else LEAVE_SECONDS)
        finally:
            await self._stop([server, *clients])
            for task in watchers:
                task.cancel()
            await asyncio.gather(*watchers, return_exceptions=True)
            for number in signals:
                loop.remove_signal_handler(number)
        self._take_stored_status()
        outcome, reason = self._end.result()
        return RunResult(outcome, reason, self._status, self._failures, self._disk_full or self._has_full_silo())

    def _has_full_silo(self) -> bool:
        """Whether a silo's last notice is of a full disk. Its client then declines its tasks, but does not exit."""
        told = (notices.read(self._run.silo_state(name), start)[0] for name, start in self._earlier_notices.items())
        return any(own[-1].kind == notices.DISK for own in told if own)

    async def _until_ended(self, tasks: list[asyncio.Task[None]]) -> None:
        """Wait for the end. If a task fails, raise its exception."""
        waiting: set[asyncio.Future[object]] = {self._end, *tasks}  # type: ignore[arg-type]
        while not self._end.done():
            done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()

    def _list_awaited(self) -> None:
        with contextlib.suppress(OSError):  # the server reports a full disk, and limits its wait by itself
            failed = (f"{FAILED_MARK}{place}" for place, name in enumerate(self._silos) if name in self._failed)
            files.replace(self._run.starting, "\n".join([*self._awaited.values(), *failed]).encode())

    def _settle(self, outcome: str, reason: str = "") -> None:
        if not self._end.done():
            self._end.set_result((outcome, reason))

    def interrupt(self) -> None:
        """End the run. At the second call, kill its processes."""
        if self._stopping.is_set():
            self._signal(signal.SIGKILL)
        self._settle(job_states.STOPPED)

    def _prepare_server(self) -> list[str]:
        """Removes the previous server's stored status, and returns the command line of the next server."""
        final_status.locate(self._run.endpoints).unlink(missing_ok=True)
        return self._commands.server(self._port)

    def _take_stored_status(self) -> None:
        """Replaces the last poll, which may be old, with the status that the server has stored at its exit."""
        stored = read_stored(final_status.locate(self._run.endpoints))
        if stored is None:
            return
        stored = replace(stored, silos=self._status.silos if self._status else ())
        if stored != self._status and stored.has_ended:
            self._presenter.show(stored)
        self._status = stored

    async def _keep_server(self) -> None:
        restarts = Restarts(SERVER_DONE)
        code, ended = await self._keep("server", restarts, self._prepare_server, self._run.server_log)
        self._take_stored_status()
        self._server_finished = isinstance(ended, WorkDone)
        status = self._status
        last_log_line = find_error_text(processes.last_line(self._run.server_log))
        status_text = f"{status.reason}: {status.message}".strip(": ") if status else ""
        if isinstance(ended, WorkDone) and code == 0:
            warned = status is not None and status.reason == PROGRAM_COMPLETE
            self._settle(job_states.COMPLETE, status_text if warned else status.reason if status else "")
        elif isinstance(ended, WorkDone):
            self._settle(job_states.FAILED, status_text or last_log_line)
        elif isinstance(ended, GaveUp) and ended.misconfigured and find_failure_code(last_log_line):
            self._settle(job_states.FAILED, last_log_line)  # found while the initial model was made
        elif isinstance(ended, GaveUp) and ended.misconfigured:
            self._settle("Misconfigured", last_log_line or ended.reason)
        elif isinstance(ended, GaveUp):
            self._settle(job_states.FAILED, f"ServerLost: the server {ended.reason} (see {self._run.server_log})")

    async def _keep_client(self, name: str) -> None:
        await self._ready.wait()
        log = None if name == self._commands.debugged else self._run.client_log(name)
        dataset = self._silos[name]
        code, ended = await self._keep(
            name, Restarts(CLIENT_DONE), lambda: self._commands.silo(name, dataset, self._address), log
        )
        if not isinstance(ended, GaveUp):
            return
        failure = final_rows.failure_of(code, self._run.silo_state(name))
        if failure:
            self._failures[name] = failure
        line = processes.last_line(log) if ended.misconfigured and log else ""
        error_text = find_error_text(line)
        is_repeated = failure is not None and list(self._failures.values()).count(failure) > 1 and failure.exception
        self._failed[name] = f"{ended.reason}: {error_text}" if error_text and not is_repeated else ended.reason
        self._list_awaited()
        if not is_repeated:  # the run's last lines name every silo
            self._presenter.note(f"{name} is Failed: it {self._failed[name]}{processes.see(log)}")
        if self._preflight or (failure and failure.code):
            await self._after_preflight()
        # If the job has ended, the server has decided the outcome.
        self._take_stored_status()
        over = self._status is not None and self._status.has_ended
        failed = {silo: why for silo, why in self._failed.items() if silo in self._counting}
        if not over:
            reason = shortfall(len(self._counting), failed, self._quorum)
            if reason:
                self._settle(job_states.FAILED, reason)

    async def _after_preflight(self) -> None:
        """Returns at the first new status in which the server is not about to end the job for a failed preflight."""
        known = self._status
        while not self._end.done():
            if self._status and self._status is not known and self._status.reason not in (PREFLIGHT, RELEASING):
                return
            await asyncio.wait([self._end], timeout=POLL_SECONDS)

    async def _keep(
        self, name: str, restarts: Restarts, command: Callable[[], list[str]], log: Path | None
    ) -> tuple[int, WorkDone | GaveUp | None]:
        """Run a process, and start it again if `Restarts` says so. Returns its last exit code, and None if it was
        stopped."""
        loop = asyncio.get_running_loop()
        while not self._stopping.is_set():
            debugging, first_gpu = bool(self._commands.debugged), self._commands.first_gpu(name)
            process = await processes.start(command(), log, debugging, self._fork_servers, first_gpu)
            restarts.started(loop.time())
            self._running[name] = process
            if self._stopping.is_set():  # the stop came while the process was being started
                process.terminate()
            code = await process.wait()
            del self._running[name]
            if name in self._awaited:
                del self._awaited[name]
                self._list_awaited()
            if name == self._commands.debugged and code == exit_codes.STOPPED:  # the user has left the debugger
                self._settle(job_states.STOPPED)
                return code, None
            if self._stopping.is_set():
                return code, None
            decision = restarts.ended(code, loop.time())
            if not isinstance(decision, RestartLater):
                self._disk_full |= code == exit_codes.UNUSABLE_DISK
                return code, decision
            pause = decision.at - loop.time()
            self._presenter.note(f"{name} {decision.why}; restarting it in {pause:.0f} s{processes.see(log)}")
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), pause)
        return 0, None

    async def _poll(self) -> None:
        reader = self._reader
        admin = ""
        try:
            while True:
                server = self._running.get("server")
                found = read_endpoints(self._run.endpoints)
                if server is not None and found is not None and found.pid == server.pid:
                    if found.admin != admin:
                        await reader.close()
                        admin = found.admin
                        self._server_is_ready(found.federation)
                    status = await self._read_status(admin)
                    if status:
                        self._status = status
                        self._end_without_enough_examples(status)
                        self._let_preflight_fail(status)
                        self._presenter.show(status)
                    else:
                        self._take_stored_status()
                    self._end_if_overdue()
                await asyncio.sleep(POLL_SECONDS if admin else START_POLL_SECONDS)
        finally:
            await reader.close()

    async def _read_status(self, admin: str) -> Status | None:
        try:
            return await self._reader.read(admin)
        except MalformedStatus as error:
            if not self._has_told_malformed:
                self._presenter.note(f"the server's status is malformed, so no progress is shown: {error}")
            self._has_told_malformed = True
            return None

    async def _note_slow_start(self) -> None:
        await asyncio.sleep(SLOW_START_SECONDS)
        if not self._ready.is_set():
            see = processes.see(self._run.server_log)
            self._presenter.note(
                "the server is still waiting for the job's code to create the initial model, or is still reading the "
                f"model{see}"
            )
        while self._status is None or self._status.reason != PREFLIGHT:  # noqa: ASYNC110 - it is meant to be late
            await asyncio.sleep(SLOW_START_SECONDS)
        self._presenter.note(f"round 1 waits for the preflight: {self._status.message}")

    def _end_without_enough_examples(self, status: Status) -> None:
        """End the job if all silos are connected and have too few examples for a round, since waiting does not help.

        With rules of eligibility it may help, because some silos may take part only later.
        """
        too_few = status.phase == job_states.GATHERING and status.reason == TOO_FEW_EXAMPLES
        if too_few and status.connected == status.members == len(self._silos) and not self._run.facts.eligibility:
            self._settle(job_states.FAILED, f"{TOO_FEW_EXAMPLES}: {status.message}")

    def _let_preflight_fail(self, status: Status) -> None:
        """Stops waiting for remote silos once the job cannot pass its preflight. A remote silo may try again, unless
        its data is in the result of spec.prepare already."""
        remote = set(self._run.facts.remote)
        failed = {row.name for row in status.silos if row.failure}
        if not self._preflight or not failed or remote.isdisjoint(self._awaited):
            return
        if failed - remote or (self._run.server_state / KEPT).exists():
            self._awaited = {name: place for name, place in self._awaited.items() if name not in remote}
            self._list_awaited()

    def _end_if_overdue(self) -> None:
        """A server ends the job at its deadline by itself, unless a user's strategy does not return."""
        ended = self._status is not None and self._status.has_ended
        if not ended and time.monotonic() - self._listens_since > self._deadline + OVERDUE_SECONDS:
            hint = f"check that the strategy's methods return (see {self._run.server_log})"
            self._settle(
                job_states.FAILED,
                f"{DEADLINE_EXCEEDED}: the server is still running after {self._deadline:g} s; {hint}",
            )

    def _server_is_ready(self, address: str) -> None:
        """Note the address for the clients. A server that is started again gets the same port."""
        self._address = address
        self._listens_since = time.monotonic()
        self._port = urlsplit(address).port or 0
        self._ready.set()

    async def _renew(self, due: float) -> None:
        while True:
            # Sleep for a minute at most, since the clock of asyncio stops while a laptop is suspended.
            await asyncio.sleep(min(60.0, max(0.0, due - time.time())))
            if time.time() >= due:
                due = self._identities.issue()
                await self._reader.close()

    async def _stop(self, tasks: list[asyncio.Task[None]]) -> None:
        """Send TERM to all processes, and KILL to those that do not end in time. Wait for all of them."""
        self._stopping.set()
        if not self._ready.is_set():
            for task in tasks[1:]:
                task.cancel()
        self._signal(signal.SIGTERM)
        _, late = await asyncio.wait(tasks, timeout=STOP_SECONDS)
        if late:
            self._signal(signal.SIGKILL)
            await asyncio.wait(late)

    def _signal(self, number: signal.Signals) -> None:
        for name, process in list(self._running.items()):
            with contextlib.suppress(ProcessLookupError):
                if number == signal.SIGKILL and name != self._commands.debugged:  # it is in the group of this process
                    os.killpg(process.pid, number)  # also kills processes that user code has started
                else:
                    process.send_signal(number)


@contextlib.contextmanager
def reserved_port(port: int) -> Iterator[int]:
    """Reserves a port of 127.0.0.1 during the block, and yields it.

    The clients know only this port. While no server listens, the kernel could give an unreserved port to any outgoing
    connection, even to a client that tries to connect.

    A socket is bound to the port and never listens. On Linux a server can still open the port with SO_REUSEADDR, and
    the kernel does not give it to others. On other systems the server could not open the port, so nothing is reserved
    there.

    Args:
        port: The port, or 0 for any free port.

    Raises:
        OSError: The port cannot be bound.
    """
    if sys.platform != "linux":
        yield port
        return
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", port))
        yield int(holder.getsockname()[1])
