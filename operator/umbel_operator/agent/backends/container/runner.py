"""The process that runs one container, as the spec in a folder describes it. It needs no agent.

It pulls the image, waits for its GPUs, starts the container, passes on TERM, and removes the container at its end.

The container's first process is the probe, which calls the runner at a Unix socket and reports what it sees. Only if
that keeps the promises to the silo does it get the job's command and variables, which therefore appear neither in a
process list nor in the engine's records. This works with an image of any release.
"""

import contextlib
import datetime
import json
import os
import signal
import socket
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from umbel.client.environment import variables
from umbel.common.contracts import exit_codes
from umbel.errors import CliError
from umbel_operator.agent.backends.container import command_line, engine, gpus, mounts, remedies
from umbel_operator.agent.backends.container.command_line import Abilities, Gpus, User
from umbel_operator.agent.backends.container.engine_process import EngineProcess
from umbel_operator.agent.backends.container.relay import Relay
from umbel_operator.agent.backends.container.spec import (
    AWAITED_GPUS,
    NOT_PULLED,
    NOT_STARTED,
    RELAY,
    STARTED,
    ContainerSpec,
    Mount,
)
from umbel_operator.agent.confinement import findings, probe
from umbel_operator.agent.confinement.additions import Outside
from umbel_operator.agent.confinement.probe_report import MAX_BYTES, ProbeReport, probe_command
from umbel_operator.agent.confinement.probe_result import ProbeResult, forget_result, state_directory_of
from umbel_operator.agent.settings.engines import opens_network
from umbel_operator.agent.storage.directory import STATE, write
from umbel_operator.agent.storage.pulled_images import PulledImage

SOCKET = "container.sock"
SOCKET_INSIDE = "/run/umbel/runner.sock"
HOSTS = "/etc/hosts"
POLL_SECONDS = 0.1
SLOW_SECONDS = 10.0  # a start that takes longer is explained
PREPARE_SECONDS = 3600.0  # for an engine that copies or unpacks a large image
PROBE_SECONDS = probe.SECONDS + 5.0


class NotPulled(engine.EngineError):
    """The engine does not have the image, and cannot get it."""


class Stopped(Exception):
    """The runner was told to stop before the job's code had started."""


class ProxyPasswords(Exception):
    """The engine has passed on proxies with their passwords, in the variables of ``args``."""


def command(folder: Path, *, ends_with_caller: bool = False) -> list[str]:
    """Returns the command that runs the container of this folder."""
    parent = [str(os.getpid())] if ends_with_caller else []
    return [sys.executable, "-P", "-m", __spec__.name, str(folder), *parent]


class Runner:
    """Runs one container from outside it. If the spec has no command, the container is only probed.

    Args:
        parent: The ID of the process whose exit also stops the container, or None if the container is to outlive all
            other processes.
    """

    def __init__(self, folder: Path, parent: int | None) -> None:
        self.result: ProbeResult | None = None
        self._folder = folder
        self._state_dir = state_directory_of(folder)
        self._parent = parent
        self._spec = ContainerSpec.read(folder)
        self._child: EngineProcess | None = None
        self._is_stopping = False
        self._emptied: tuple[str, ...] = ()  # the variables in which the engine has passed on a proxy's password
        self._outside = Outside()

    def stop(self) -> None:
        """The engine's command passes the signal on to the container."""
        self._is_stopping = True
        if self._child is not None:
            self._child.process.terminate()

    def run(self) -> int:
        """Returns the container's exit code. Raises Stopped, EngineError, CliError or OSError."""
        spec = self._spec
        abilities = engine.ask_abilities(spec.program)
        user = engine.container_user()
        secrets = variables.from_files([f"{name}={file}" for name, file in spec.secrets.items()])
        self._prepare_mounts(user)
        self._pull_image(abilities)
        abilities = engine.with_tried_limits(spec, abilities)
        own_gpus = self._wait_for_gpus()
        other_gpus: list[str] = []
        if abilities.kind == "apptainer":
            own_gpus, other_gpus = gpus.split_own_from_others(own_gpus)
        environment = {**spec.environment, **secrets, **command_line.gpu_variables(abilities, own_gpus)}
        self._outside = Outside(
            probe.read_mounts(), [*probe.read_namespaces().values()], engine.read_image_variables(spec, abilities)
        )
        devices = json.dumps(mounts.read_data_devices(spec.mounts, spec.data_paths))

        with _listening(self._folder) as server, _hosts_file(self._folder, spec) as hosts:
            all_mounts = (
                *spec.mounts,
                *mounts.inner_mounts(spec.mounts),
                *_cover_devices(self._folder, other_gpus),
                Mount(str(self._folder / SOCKET), SOCKET_INSIDE),
                Mount(str(hosts), HOSTS),
            )
            # Docker refuses a limit above the machine's number of processors.
            spec = replace(spec, mounts=all_mounts, cpus=min(spec.cpus, os.cpu_count() or 1))
            promises = self._promises(abilities).model_copy(update={"targets": mounts.list_targets(all_mounts)})
            probe_words = probe_command("machine", promises.paths, SOCKET_INSIDE, devices)
            identifier = engine.identifier_of(self._folder)
            while True:
                line = command_line.run_command(
                    spec,
                    engine=abilities,
                    user=user,
                    identifier=identifier,
                    command=probe_words,
                    gpus=own_gpus,
                    emptied=self._emptied,
                )
                with self._running(line, is_quiet=not spec.command) as child:
                    try:
                        self._probe_and_start(child, server, promises, environment)
                    except ProxyPasswords as leak:
                        # Only a new container is rid of them, since its first process may keep its variables.
                        self._emptied = leak.args
                        child.has_ended(wait_seconds=SLOW_SECONDS)
                        continue
                    self._wait_for_end(child)
                    return child.end()

    def _wait_for_end(self, child: EngineProcess) -> None:
        """Returns early if the parent is gone, or if a container that was only probed is slow to end."""
        if not self._spec.command:
            child.has_ended(wait_seconds=SLOW_SECONDS)
            return
        wait_seconds = 1.0 if self._parent else None
        while not child.has_ended(wait_seconds):
            if self._is_orphan():
                return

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

    def _pull_image(self, abilities: Abilities) -> None:
        image = self._spec.image
        pull = engine.pull_command(self._spec, abilities)
        if not pull:
            return
        _tell(f"fetching the image {image}; the first time, a large one takes minutes")
        with self._running(pull, is_quiet=True) as child:
            while not child.has_ended(POLL_SECONDS):
                self._raise_if_stopped()
        self._raise_if_stopped()
        if child.process.returncode:
            fault = f"the image {image} cannot be pulled"
            if abilities.kind == "apptainer":
                raise NotPulled(remedies.explain(f"{fault} or run", child.last_errors, remedies.FOR_A_PULL))
            remedy = f"{remedies.FOR_A_PULL}. {remedies.FOR_A_LOADED_IMAGE}"
            raise NotPulled(remedies.explain(fault, child.last_errors, remedy))
        if abilities.kind != "apptainer":
            self._record_pull()

    def _record_pull(self) -> None:
        """Lets `umbel agent prune` remove the image. A trial under sudo may use another store, and is not recorded."""
        with contextlib.suppress(OSError):  # the job can run without the record
            if self._state_dir is not None and self._state_dir.stat().st_uid == os.geteuid():
                pulled = PulledImage(program=self._spec.program, image=self._spec.image, time=time.time())
                pulled.record(self._state_dir)

    def _wait_for_gpus(self) -> Gpus:
        requested = command_line.requested_gpus(self._spec)
        usable = gpus.usable_gpus(self._spec)
        # A probe alone computes nothing, so it may look at a GPU that is busy.
        if not requested or not self._spec.command or self._state_dir is None:
            return {resource: usable[resource][:count] for resource, count in requested.items()}
        awaited = self._folder / AWAITED_GPUS
        while (claim := gpus.claim_gpus(self._folder, self._state_dir, requested, usable)) is None:
            if not awaited.exists():
                _tell("waiting for its turn, since other jobs or trials use the GPUs")
                write(awaited, ", ".join(sorted(requested)))
            time.sleep(1.0)
            self._raise_if_stopped()
        awaited.unlink(missing_ok=True)
        return claim

    def _promises(self, abilities: Abilities) -> findings.Promises:
        spec = self._spec
        writable = {mount.source: mount.target for mount in spec.mounts if not mount.read_only}
        state = writable.get(str(self._folder / STATE), "") if self._state_dir else ""
        return findings.Promises(
            engine=f"rootless {abilities.kind}" if abilities.rootless else abilities.kind,
            image=spec.image,
            dataset=spec.dataset,
            paths=probe.Paths(list(spec.data_paths), list(writable.values()), state),
            has_network=opens_network(spec.options),
            cpus=spec.cpus,
            memory=spec.memory,
            gpus=None if command_line.site_chooses_gpus(spec) else sum(spec.gpus.values()),
            site_command=(spec.program, *spec.options),
            site_files=mounts.name_sources(spec.mounts, self._state_dir),
        )

    def _probe_and_start(
        self, child: EngineProcess, server: socket.socket, promises: findings.Promises, environment: Mapping[str, str]
    ) -> None:
        """Takes the probe's report, and answers with the job's command unless a promise is broken."""
        if self._state_dir is not None:
            forget_result(self._state_dir, promises.dataset)
        with self._wait_for_call(child, server) as call:
            try:
                listener, report = _receive_report(call)
            except (OSError, ValueError) as error:
                fault = "does not answer" if isinstance(error, TimeoutError) else "gives no report that can be read"
                raise self._explain_failure(child, f"the probe in the container {fault}") from None
            with listener:
                unwanted = findings.not_named_in(self._spec.options, report.proxy_passwords)
                if unwanted and not self._emptied:
                    raise ProxyPasswords(*unwanted)
                server.close()
                result = self.result = self._judge(report, promises, environment)
                if not self._spec.command:
                    return
                if result.messages("REFUSED"):
                    raise CliError(f"the job's code was not started. {'. '.join(result.messages('REFUSED'))}")
                for message in result.messages("FAULT", "warning"):
                    _tell(f"warning: {message}")
                self._raise_if_stopped()
                child.show_errors()
                call.sendall(json.dumps([self._start_relay(listener), environment]).encode())
        (self._folder / STARTED).touch()

    def _wait_for_call(self, child: EngineProcess, server: socket.socket) -> socket.socket:
        """The engine may take long to prepare the image. Once the container runs, the probe has to call soon."""
        program = self._spec.program
        deadline = time.monotonic() + PREPARE_SECONDS
        next_engine_check = time.monotonic() + SLOW_SECONDS
        has_explained = False
        while not child.has_ended():
            self._raise_if_stopped()
            with contextlib.suppress(TimeoutError):
                return server.accept()[0]
            now = time.monotonic()
            if now > deadline:
                raise self._explain_failure(child, "the probe in the container does not answer")
            if now > next_engine_check:
                next_engine_check = now + SLOW_SECONDS
                if engine.runs_container(program, self._folder, child.process.pid):
                    deadline = min(deadline, now + PROBE_SECONDS)
                elif not has_explained:
                    _tell(f"{program} still prepares the container; if it has to copy the image, that takes minutes")
                    has_explained = True
        raise self._explain_failure(child, f"{program} has not started the container")

    def _judge(self, report: ProbeReport, promises: findings.Promises, environment: Mapping[str, str]) -> ProbeResult:
        leaked = findings.find_leaked_variables(report, os.environ, self._spec.options)
        # The job gets its own variables only after this, and they belong into the table too.
        gpu_variables = {name: environment[name] for name in probe.GPU_VARIABLES if name in environment}
        names = sorted({*report.variables, *environment})
        full_report = report.model_copy(update={"variables": names, "gpu_choice": report.gpu_choice | gpu_variables})
        rows = findings.judge(full_report, promises, leaked, self._outside)
        result = ProbeResult(time=datetime.datetime.now(datetime.UTC), promises=promises, findings=rows)
        if self._state_dir is not None and promises.dataset:
            result.keep(self._folder)
        return result

    def _start_relay(self, listener: socket.socket) -> list[str]:
        """Returns the job's command, with the relay's address in it."""
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        if self._spec.route is not None:
            Relay(listener.dup(), self._spec.route).start()
        return [word.replace(RELAY, address) if word.startswith("--server=") else word for word in self._spec.command]

    @contextlib.contextmanager
    def _running(self, line: Sequence[str], *, is_quiet: bool) -> Iterator[EngineProcess]:
        self._raise_if_stopped()
        child = self._child = EngineProcess(line, command_line.engine_environment(os.environ), is_quiet=is_quiet)
        try:
            yield child
        finally:
            child.end()

    def _explain_failure(self, child: EngineProcess, fault: str) -> engine.EngineError:
        self._raise_if_stopped()
        child.has_ended(1.0)  # its last words may be on their way
        child.end()
        return engine.EngineError(remedies.explain(fault, child.last_errors, remedies.FOR_A_START))

    def _raise_if_stopped(self) -> None:
        if self._is_stopping or self._is_orphan():
            raise Stopped

    def _is_orphan(self) -> bool:
        return self._parent is not None and os.getppid() != self._parent


def _receive_report(call: socket.socket) -> tuple[socket.socket, ProbeReport]:
    """Returns the socket that listens in the container, and the report. Raises OSError or ValueError."""
    call.settimeout(PROBE_SECONDS)
    _, (descriptor,), _, _ = socket.recv_fds(call, 1, 1)
    with socket.socket(fileno=descriptor) as listener, call.makefile("rb") as stream:
        report = ProbeReport.model_validate_json(stream.readline(MAX_BYTES))
        return listener.dup(), report


def _cover_devices(folder: Path, files: Sequence[str]) -> list[Mount]:
    """Returns mounts of /dev/null over these files. Apptainer mounts a device elsewhere only by way of a link."""
    link = folder / "container.null"
    if files and not link.is_symlink():
        link.symlink_to(os.devnull)
    return [Mount(str(link), file) for file in files]


def _tell(message: str) -> None:
    print(f"umbel: {message}", file=sys.stderr, flush=True)


@contextlib.contextmanager
def _listening(folder: Path) -> Iterator[socket.socket]:
    (folder / SOCKET).unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as server:
        with contextlib.chdir(folder):  # the whole path may be too long for a socket
            server.bind(SOCKET)
        try:
            (folder / SOCKET).chmod(0o666)  # on the machine, the folder around it keeps others out
            server.listen()
            server.settimeout(POLL_SECONDS)
            yield server
        finally:
            (folder / SOCKET).unlink(missing_ok=True)


@contextlib.contextmanager
def _hosts_file(folder: Path, spec: ContainerSpec) -> Iterator[Path]:
    """A container without a network needs only its own name, and is not told those of the machine's network."""
    if opens_network(spec.options):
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
    except Stopped:
        return exit_codes.STOPPED
    except (engine.EngineError, CliError, OSError) as error:
        _tell(str(error))
        return NOT_PULLED if isinstance(error, NotPulled) else NOT_STARTED
    finally:
        with contextlib.suppress(engine.EngineError, OSError):  # the spec stays then, and the agent tries again
            engine.remove_container(folder)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), int(sys.argv[2]) if sys.argv[2:] else None))
