"""One client on the agent's machine, and the actions that it needs. Pure."""

import signal
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

from umbel.common.contracts import exit_codes
from umbel.common.contracts.failure_report import MEMORY
from umbel.status import reasons
from umbel_operator.agent.backends.container import describe, spec
from umbel_operator.agent.backends.container.spec import ContainerSpec
from umbel_operator.agent.backends.local import client_command, restarts
from umbel_operator.agent.backends.local.actions import RecordStart
from umbel_operator.agent.backends.local.folder_client import FolderClient
from umbel_operator.agent.backends.process.launcher import ProcessState
from umbel_operator.agent.decisions import client_variables
from umbel_operator.agent.decisions.lifecycle import FINISHED
from umbel_operator.agent.decisions.pulling import while_pulling
from umbel_operator.agent.decisions.routes import through_outlet
from umbel_operator.agent.settings.site import ProcessSettings, SiteFile
from umbel_operator.agent.storage.directory import ClientFolder
from umbel_operator.agent.values.client_records import ClientStart
from umbel_operator.agent.values.federatedclient import FederatedClient, ServerAddress
from umbel_operator.agent.values.managed_client import Diagnosis, failed, not_placed, not_ready, ready, without_gpu
from umbel_operator.agent.values.plan import Clocks, Draft
from umbel_operator.api.names import short_hash

SHELL_EXITS = (126, 127)  # the shell's exit codes if the program is missing or cannot be run
SETTLED_SECONDS = 10.0  # a restarted client counts as running once it has been alive this long
STOP_POLL_SECONDS = 0.5
CONTAINER_FAULTS = {  # by the runner's exit code
    spec.NOT_PULLED: (
        reasons.IMAGE_PULL,
        "the silo cannot pull the image; check that it is pushed, and the silo's login",
    ),
    spec.NOT_STARTED: (
        reasons.CONFIG_ERROR,
        "the silo cannot start or confine the container; see the client's log in the silo",
    ),
}


@dataclass(frozen=True, slots=True)
class StartProcess:
    """An action that records the start, and then starts the client."""

    folder: Path
    start: ClientStart
    command: tuple[str, ...]
    environment: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class StartContainer:
    """An action that records the start, and then starts the runner of the client's container."""

    folder: Path
    start: ClientStart
    container: ContainerSpec


@dataclass(frozen=True, slots=True)
class SignalProcess:
    """An action that sends TERM to the client alone, or KILL to it and everything that it has started."""

    folder: Path
    token: str
    number: Literal[signal.Signals.SIGTERM, signal.Signals.SIGKILL]


class ProcessClient(FolderClient):
    """A `ManagedClient` that runs as a plain process, or in a container.

    Args:
        states: The observed state of each folder with a recorded start.
        environment: The agent's environment.
        outlet: As in `ProcessBackend`.
    """

    def __init__(
        self,
        client: FederatedClient | None,
        site: SiteFile,
        folders: Sequence[ClientFolder],
        states: Mapping[Path, ProcessState],
        home: Path | None,
        environment: Mapping[str, str],
        now: float,
        outlet: str = "",
    ) -> None:
        super().__init__(client, site, folders, home, now)
        self._outlet = outlet
        self._states = states
        self._agent_environment = environment

    @property
    def _process(self) -> ProcessSettings:
        assert self._site.process is not None  # checked by `site.check_backend`
        return self._site.process

    @property
    def is_pending(self) -> bool:
        return False  # a process starts at once or not at all

    def run(self, wanted: bool, draft: Draft) -> None:
        own_folder = self._own_folder
        if own_folder is None:
            return
        if not wanted:
            self._end_client(own_folder, draft)
            return
        server = self._client.server or (own_folder.start.server if own_folder.start else None)
        if server is None or own_folder.report is not None:
            return  # there is no server to connect to, or the job has ended
        client = self._client
        site = self._site
        command = self._command_digest(own_folder, server)
        digest = client_command.start_digest(command, client, site)
        start = own_folder.start
        if start is not None and (
            start.stopping is not None or self.pause or client_command.is_outdated(start.digest, command, client, site)
        ):
            if not self._end_client(own_folder, draft):
                return
            start = None
        if start is None:
            first = ClientStart(token=self._token(1), number=1, started=self._now, server=server, digest=digest)
            self._start(own_folder, first, draft)
            return
        state = self._state(own_folder)
        if state.leader:
            return
        if state.alive:  # processes that the client has left behind
            draft.actions.append(SignalProcess(own_folder.folder, start.token, signal.SIGKILL))
            draft.recheck_in(STOP_POLL_SECONDS)
            return
        due = self._next_start(start, state)
        if due.at > self._now:
            draft.recheck_in(due.at - self._now)
            return
        number = start.number + 1
        code = state.exit.code if state.exit else None
        following = ClientStart(
            token=self._token(number),
            number=number,
            started=self._now,
            server=server,
            digest=digest,
            failures=due.failures,
            last=code,
        )
        self._start(own_folder, following, draft)

    def keep_paused(self, draft: Draft) -> None:
        """Kills the processes that the client has left behind, because they may hold a GPU."""
        own_folder = self._own_folder
        if own_folder is not None and own_folder.start is not None and self._is_alive(own_folder):
            draft.actions.append(SignalProcess(own_folder.folder, own_folder.start.token, signal.SIGKILL))
            draft.recheck_in(STOP_POLL_SECONDS)

    def diagnose(self, clocks: Clocks) -> Diagnosis:
        own_folder = self._own_folder
        if own_folder is None or (own_folder.start is None and own_folder.report is None):
            return not_ready(reasons.PENDING, "the client is starting")
        if own_folder.report is not None:
            return not_ready(FINISHED, "the client knows that the job has ended")
        start = own_folder.start
        assert start is not None
        if start.stopping is not None:
            return not_ready(reasons.PENDING, "the client is being restarted with its new settings")
        state = self._state(own_folder)
        if state.leader and state.awaited_gpus:
            return not_placed(
                reasons.UNSCHEDULABLE, "other jobs or trials are using the silo's GPUs", state.awaited_gpus.split(", ")
            )
        if state.leader and state.starting and not start.failures:
            pending = not_ready(reasons.PENDING, "the client's image is being pulled, or its container started")
            return while_pulling(pending, self._now - start.started)
        if state.leader:
            age_seconds = self._now - start.started
            is_settled = age_seconds >= SETTLED_SECONDS and not state.starting
            if not start.failures or start.last is None or is_settled:
                return without_gpu() if own_folder.gpu_missing else ready(reasons.RUNNING, "the client is running")
            # It has failed before, and may fail again at once. So that failure is still what the hub is told.
            recheck_seconds = max(1.0 if state.starting else 0.5, SETTLED_SECONDS - age_seconds)
            return replace(self._diagnose_exit(start.last), again=recheck_seconds)
        return self._diagnose_exit(state.exit.code if state.exit else None)

    def _diagnose_exit(self, code: int | None) -> Diagnosis:
        if self._process.container is not None and code in CONTAINER_FAULTS:
            return not_ready(*CONTAINER_FAULTS[code])
        return (self._gave_up() if code == exit_codes.MISCONFIGURED else None) or _diagnose_process_exit(code)

    def _has_paused(self, content: ClientFolder, start: ClientStart) -> bool:
        state = self._state(content)
        return not state.leader and state.exit is not None and state.exit.code == exit_codes.PAUSED

    def _is_alive(self, content: ClientFolder) -> bool:
        return self._state(content).alive

    def _state(self, content: ClientFolder) -> ProcessState:
        return self._states.get(content.folder, ProcessState())

    def _end_client(self, content: ClientFolder, draft: Draft) -> bool:
        start = content.start
        if start is None:
            return True
        if not self._is_alive(content):
            draft.actions.append(RecordStart(content.folder, None))
            return True
        grace = self._process.grace_seconds
        if start.stopping is None:
            draft.actions.append(RecordStart(content.folder, replace(start, stopping=self._now)))
            draft.actions.append(SignalProcess(content.folder, start.token, signal.SIGTERM))
        elif not self._now - start.stopping < grace:
            draft.actions.append(SignalProcess(content.folder, start.token, signal.SIGKILL))
        draft.recheck_in(STOP_POLL_SECONDS)
        return False

    def _next_start(self, start: ClientStart, state: ProcessState) -> restarts.Restart:
        """Returns the next start. If the client's end was not recorded, for example because the machine went down, the
        pause counts from its start."""
        code, ended = (state.exit.code, state.exit.at) if state.exit else (None, start.started)
        return restarts.next_start(start, code, min(ended, self._now))

    def _start(self, own_folder: ClientFolder, start: ClientStart, draft: Draft) -> None:
        if own_folder.start is None:
            self._record_first_start_at(own_folder, self._now, draft)
        # These variables are not part of the command's digest.
        extra_variables = client_variables.table(self._client, self._site) | client_variables.compare_code(self._site)
        if self._process.container is not None:
            container = self._container(own_folder, start.server)
            container = replace(container, environment={**container.environment, **extra_variables})
            draft.actions.append(StartContainer(own_folder.folder, start, container))
        else:
            command = (
                *self._command(own_folder, start.server),
                *client_command.fence_arguments(own_folder.folder, start.token),
            )
            environment = client_variables.gpu(self._client, self._site) | self._environment(self._agent_environment)
            draft.actions.append(StartProcess(own_folder.folder, start, command, environment | extra_variables))
        draft.recheck_in(0.0)

    def _command_digest(self, own_folder: ClientFolder, server: ServerAddress) -> str:
        """Leaves out the agent's environment, and the table's settings, which have a digest of their own."""
        if self._process.container is not None:
            return client_command.digest(self._container(own_folder, server).text_for_digest())
        return client_command.digest(self._command(own_folder, server), self._environment({}))

    def _container(self, own_folder: ClientFolder, server: ServerAddress) -> ContainerSpec:
        return describe.describe_client(
            self._client, self._site, own_folder.folder, self._routed(server), self.earlier_state
        )

    def _routed(self, server: ServerAddress) -> ServerAddress:
        return through_outlet(server, self._outlet) if self._outlet else server

    def _token(self, number: int) -> str:
        return f"{short_hash(self._client.job.uid, self._client.name, repr(self._now))}-{number}"

    def _command(self, own_folder: ClientFolder, server: ServerAddress) -> list[str]:
        data = self._site.datasets[self._client.dataset].path
        process = self._process
        words = client_command.arguments(
            self._client,
            self._site,
            server=self._routed(server),
            folder=own_folder.folder,
            data=data,
            app_path=process.app_path,
            grace=process.grace_seconds,
        )
        return [*client_command.python(process.python or ""), *words]

    def _environment(self, agent_environment: Mapping[str, str]) -> dict[str, str]:
        variables = {**self._process.environment, **client_variables.earlier_state(self._client, self.earlier_state)}
        return client_command.environment(self._client, self._site, variables, agent_environment)


def _diagnose_process_exit(code: int | None) -> Diagnosis:
    if code == exit_codes.MISCONFIGURED:
        words = (
            "the server rejected the client, or the client's code failed (exit code 2); see the client's log in the "
            "silo"
        )
        return not_ready(reasons.REFUSED, words)
    if code in SHELL_EXITS:
        return not_ready(reasons.CONFIG_ERROR, f"the site's python cannot be run (exit code {code})")
    if code == exit_codes.STOPPED:
        return not_ready(reasons.PENDING, "the client was stopped and is restarting")
    if code is None:
        return not_ready(reasons.CRASH_LOOP, "the client disappeared and is restarting")
    if code == 128 + signal.SIGKILL:
        return failed(
            reasons.CRASH_LOOP,
            "the client was killed by SIGKILL and is restarting; the machine may be out of memory",
            MEMORY,
        )
    if code > 128:
        return not_ready(reasons.CRASH_LOOP, f"the client was killed by {_signal_name(code - 128)} and is restarting")
    return not_ready(reasons.CRASH_LOOP, f"the client ended with exit code {code} and is restarting")


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
