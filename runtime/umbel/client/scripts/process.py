"""Starts a script's process, and serves it while it works on a task."""

import contextlib
import os
import socket
import subprocess
import sys
import tempfile
import threading
import weakref
from bdb import BdbQuit
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import IO, Any

import numpy as np

from umbel.client.environment import workdir
from umbel.client.environment.gpu_sharing import has_gpus
from umbel.client.environment.user_process import StartedBy, variables
from umbel.client.scripts.start import EXIT_SIGNAL, ScriptStart
from umbel.common.contracts.failure_codes import look_up
from umbel.common.contracts.failure_report import CODE, KILLED, MEMORY, describe_end
from umbel.common.processes import forks
from umbel.common.processes.hash_seed import with_hash_seed
from umbel.common.processes.spawn import BlockingFork, Command, spawn_blocking
from umbel.script.connection import ScriptConnection
from umbel.script.messages import (
    SAVED,
    STOP,
    Answer,
    EndedBadly,
    LoopReached,
    NamedArray,
    Nothing,
    ScriptTask,
    TopReached,
    Trained,
    Validated,
)
from umbel.sdk.api import Done, FailedAfterLoop, ScriptFailed, Unsuitable, WrongResult
from umbel.sdk.reported_metrics import Remark
from umbel.sdk.step_counter import StepCounter
from umbel.sizing.machine import name_memory_limit

POLL_SECONDS = 0.02  # between two looks at whether the round is about to close
END_SECONDS = 30.0  # for the exit handlers of a script that has come to its end
EXIT_SECONDS = 5  # for a script that has failed, before it is killed
STOP_SECONDS = 2.5  # the same for one that is stopped; its client waits only slightly longer
LOG = "script.log"


class FinalError(Unsuitable):
    """An error after which the script must not be started again; see `EndedBadly`."""


class SpoiledModel(FinalError):
    """A final error that holds for the rest of the job, also after a restart of the client."""


class ScriptProcess:
    """A script that has reached its loop. Raises ScriptFailed or Unsuitable if it does not, as `ask` does later.

    Args:
        folder: Where its working directory is, and in a simulation its output. With None, all that it writes is thrown
            away, unless it fails.
        is_ending: Returns whether the silo or the simulation is being stopped. The script then gets a moment to write
            what it has left in its open files.
    """

    def __init__(self, start: ScriptStart, folder: Path | None, is_ending: Callable[[], bool] = bool) -> None:
        self._is_ending = is_ending
        simulated = start.process.started_by is StartedBy.SIMULATION
        self.ended = False
        self._last_answer = Nothing(ended=True)
        self._is_saving = False
        self._name = os.path.basename(start.command[0])
        self._failed = threading.Event()
        self._has_terminal = folder is not None and not simulated and os.isatty(0)  # as with `umbel run --silo`
        resources = contextlib.ExitStack()
        # The script is also killed if this object is collected, or the interpreter exits.
        self.close = weakref.finalize(self, resources.close)
        output = resources.enter_context((folder / LOG).open("ab")) if folder and simulated else None
        errors = output if folder else resources.enter_context(_shown_on_failure(self._failed))
        parent = folder or Path(resources.enter_context(tempfile.TemporaryDirectory(prefix="umbel-script-")))
        directory = resources.enter_context(workdir.for_child(parent, shared=folder is not None, alone=not start.place))
        ours, theirs = socket.socketpair()
        self._connection = ScriptConnection(ours)
        resources.callback(self._connection.close)
        with theirs, open(os.devnull, "r+b") as null:
            stdin = None if self._has_terminal else null
            self._process = _spawn(start, theirs, (stdin, output if folder else null, errors))
        # These run in reverse order: first ask, then kill, then wait.
        resources.callback(self._process.wait)
        resources.callback(self._process.kill)
        resources.callback(_let_exit, self._process, is_ending)
        request = start._replace(process=replace(start.process, workdir=directory))
        starting = StepCounter()
        started = self._serve(request, {}, lambda *_: None, starting, lambda folder: None)
        assert isinstance(started, LoopReached)
        self.started = started
        self.remarks = starting.report.remarks  # those from before its loop

    def ask(
        self,
        task: ScriptTask,
        tensors: Mapping[str, Mapping[str, Any]],
        take: Callable[[str, Any], None],
        counter: StepCounter,
        at_top: Callable[[Path], None] = lambda folder: None,
    ) -> Answer:
        """Returns the script's answer. It may fetch ``tensors``, and those that it sends are passed to ``take``.
        ``at_top`` gets the folder of `TopReached`."""
        if self.ended:
            return self._last_answer
        self.wait_until_saved()
        answer = self._serve(task, tensors, take, counter, at_top)
        if not _is_valid_answer(answer, task):
            self.close()
            fault = f"{self._name} answered the task {task.kind!r} with {type(answer).__name__}"
            raise _attach_failure(ScriptFailed(f"{fault}; start the script's loop or trainer only once"), CODE, "")
        self._is_saving = isinstance(answer, Trained)
        if isinstance(answer, Nothing) and answer.ended:
            self.ended = True
            self._last_answer = answer
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(END_SECONDS)
            self.close()
        return answer

    def wait_until_saved(self) -> None:
        """Returns when the script has written the checkpoint of its last answer."""
        with self._closed_on_failure():
            while self._is_saving:
                self._is_saving = self._receive(StepCounter()) != SAVED

    def _serve(
        self,
        request: object,
        tensors: Mapping[str, Mapping[str, Any]],
        take: Callable[[str, Any], None],
        counter: StepCounter,
        at_top: Callable[[Path], None],
    ) -> Answer:
        """Sends a request, and handles the script's messages until one of them is the answer."""
        with self._closed_on_failure():
            self._connection.send(request)
            while not isinstance(message := self._receive(counter), Answer):
                if isinstance(message, NamedArray):
                    take(message.name, np.require(message.array, requirements="W"))
                elif isinstance(message, TopReached):
                    at_top(message.folder)
                elif isinstance(message, Remark):
                    counter.report.add(message)
                else:  # the script asks for a group of tensors by its name; None ends the group
                    for name, array in tensors[message].items():
                        self._connection.send(NamedArray(name, array))
                    self._connection.send(None)
            return message

    @contextlib.contextmanager
    def _closed_on_failure(self) -> Iterator[None]:
        try:
            yield
        except EOFError, ConnectionError:
            self._failed.set()
            how = describe_end(self._process.wait())
            self.close()
            failed = ScriptFailed(f"{self._name} {name_memory_limit(how)}")
            raise _attach_failure(failed, MEMORY if how == KILLED else CODE, "") from None
        except BaseException as error:
            self._failed.set()
            self.close()
            if self._has_terminal and isinstance(error, KeyboardInterrupt):  # Ctrl-C, also at the debugger's prompt
                raise BdbQuit from None
            raise

    def _receive(self, counter: StepCounter) -> Any:
        while not self._connection.has_message(POLL_SECONDS):
            if self._process.poll() is not None and not self._connection.has_message():  # its workers keep it open
                raise EOFError
            if self._is_ending():
                raise Done("the client is being stopped")
            if not counter.stopped and counter.stop_here():
                self._connection.send(STOP)
        message = self._connection.receive()
        if not isinstance(message, EndedBadly):
            return message
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(EXIT_SECONDS)  # it flushes the files that it has left open, such as its log
        if self._has_terminal and message.exception == BdbQuit.__name__:
            raise BdbQuit
        if code := look_up(message.code):
            wrong = WrongResult(code)
            wrong.args = (message.text,)  # it has the detail and the script's line
            raise _attach_failure(wrong, message.reason, message.exception)
        failed = FailedAfterLoop if message.after_loop else ScriptFailed
        refused = SpoiledModel if message.spoils_model else FinalError if message.is_final else Unsuitable
        kind = refused if message.misuse else failed
        raise _attach_failure(kind(message.text), message.reason, message.exception)


def _let_exit(process: BlockingFork | subprocess.Popen[bytes], is_ending: Callable[[], bool]) -> None:
    if (is_ending() or isinstance(sys.exception(), KeyboardInterrupt)) and process.poll() is None:
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.kill(process.pid, EXIT_SIGNAL)
            process.wait(STOP_SECONDS)


def script_environment(started_by: StartedBy, first_gpu: int = 0) -> dict[str, str]:
    return with_hash_seed(variables(started_by, first_gpu))


def _spawn(
    start: ScriptStart, connection: socket.socket, streams: tuple[IO[Any] | None, ...]
) -> BlockingFork | subprocess.Popen[bytes]:
    """Starts the script's process. It is forked if there is a fork server, unless it has a GPU or other ranks."""
    environment = script_environment(start.process.started_by, start.process.first_gpu)
    server = forks.for_user_code()
    if server and (start.place or has_gpus(environment)):
        server = None
    stdin, stdout, stderr = (stream.fileno() if stream else None for stream in streams)
    command = Command(
        "umbel.client.scripts",
        [str(connection.fileno())],
        environment,
        streams=(stdin, stdout, stderr),
        descriptors=[connection.fileno(), start.shared.descriptor] if start.shared else [connection.fileno()],
        # Only the run on the sample tells the fork server what to import, so that no silo's data has a say in that.
        fork_server=server if start.process.started_by is StartedBy.SERVER else None,
        safe_path=True,
    )
    return spawn_blocking(command, server)


def _is_valid_answer(answer: Answer, task: ScriptTask) -> bool:
    if isinstance(answer, Nothing):
        return answer.ended or task.kind in ("initial", "evaluate")
    return isinstance(answer, Trained if task.kind == "train" or task.may_close else Validated)


@contextlib.contextmanager
def _shown_on_failure(failed: threading.Event) -> Iterator[IO[str]]:
    """Yields a file for the script's stderr, whose warnings and progress bars would clutter the job's own output."""
    with tempfile.TemporaryFile("w+", errors="replace") as file:
        yield file
        if failed.is_set():
            file.seek(0)
            sys.stderr.write(file.read())


def _attach_failure(error: Exception, reason: str, exception: str) -> Exception:
    """Adds what `umbel.common.contracts.failure_report` would have found in the script's own exception."""
    vars(error).update(failure=reason, exception=exception)
    return error
