"""``python -m umbel.client.scripts DESCRIPTOR``: runs a job's script as ``python train.py`` would."""

import builtins
import contextlib
import gc
import io
import mmap
import os
import signal
import socket
import sys
import traceback
from bdb import BdbQuit
from collections.abc import Callable
from dataclasses import replace
from importlib.machinery import SourceFileLoader
from typing import Any

import numpy as np

from umbel import script
from umbel.client.environment import breakpoints, job_modules, shared_imports
from umbel.client.environment.gpu_sharing import release_cache
from umbel.client.environment.user_process import StartedBy, prepared
from umbel.client.roles import SharedModel
from umbel.client.scripts.start import EXIT_SIGNAL, ScriptStart
from umbel.common.contracts import exit_codes
from umbel.common.contracts.failure_codes import CLOSED_AFTER_ERROR
from umbel.common.contracts.failure_report import CODE, Failure, add_remedy
from umbel.common.imports import collect_all_at_exit
from umbel.common.processes import forks, lifeline, scheduler
from umbel.errors import described, place_of
from umbel.script.checkpoint import NotSaved
from umbel.script.client_link import ClientLink
from umbel.script.connection import ScriptConnection
from umbel.script.errors import FrozenChanged
from umbel.script.evaluating_run import EvaluatingRun
from umbel.script.loop_run import LoopRun
from umbel.script.messages import EndedBadly
from umbel.sdk.api import Unsupported, WrongResult

NO_LOOP = (
    "{} exited before its first round; loop over `umbel.script.rounds(…)`, or `attach` its trainer, and do that in "
    "the script's own process, not in ranks that it starts; in an evaluation job, `report` alone is enough"
)
ENDING_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class SiloStopping(BaseException):
    """Unwinds a script whose silo is being stopped, so that Python writes its open files."""


def _stop(*_: object) -> None:
    raise SiloStopping


def main() -> int:
    signal.signal(EXIT_SIGNAL, _stop)
    try:
        return _run_script()
    except SiloStopping, KeyboardInterrupt:
        return exit_codes.INTERRUPTED
    finally:
        signal.signal(EXIT_SIGNAL, signal.SIG_IGN)
        gc.collect(0)  # or Python might close the layers of a new file in the wrong order, and drop its buffer


def _run_script() -> int:
    lifeline.hold()
    forks.inherit()
    scheduler.survive_term()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # a script that is killed would lose its last lines
    descriptor = int(sys.argv[1])
    os.set_inheritable(descriptor, False)
    connection = ScriptConnection(socket.socket(fileno=descriptor))
    start: ScriptStart = connection.receive()
    script._declared = start.data
    script._role = start.role
    sys.argv = list(start.command)
    file = sys.argv[0]
    silo = ClientLink(connection)
    sys.path[:0] = [os.path.dirname(file), *start.paths]
    os.register_at_fork(after_in_child=lambda: setattr(script, "_run", None))  # a loader's workers are no silos
    ending_signal = _record_signals()
    process = replace(start.process, tell=lambda kind, text, about: silo.remark(about, text))
    try:
        with prepared(process), breakpoints.raising_quit(), contextlib.ExitStack() as before_loop:
            before_loop.callback(process.check_gpus)  # `prepared` would do it only at the script's end
            before_loop.callback(job_modules.remove_doubtful_bytecode)
            before_loop.enter_context(shared_imports.watched([]))
            if start.place:
                from umbel.script.rank_link import RankLink  # imports torch

                silo = RankLink(connection, start.place)
            silo.checkpoints = start.checkpoints
            silo.resumed = start.resumed
            silo.privacy = start.privacy
            silo.reads_sample = process.started_by is StartedBy.SERVER
            silo.shared = _mapped(start.shared) if start.shared else {}
            silo.at_loop = before_loop.close
            if process.started_by is StartedBy.SIMULATION:  # another silo's script gets the GPU in the meantime
                silo.before_waiting = release_cache
            script._run = EvaluatingRun(silo) if start.role == "Evaluate" else LoopRun(silo)
            before_loop.enter_context(script._run.made.watching())
            _run_as_main(file)
            job_modules.remove_doubtful_bytecode()  # of what the loop has imported
    except SiloStopping, KeyboardInterrupt:
        raise
    except BaseException as error:
        # If Ctrl-C and the silo's signal reach `input` together, CPython wraps the interrupt in a SystemError.
        if isinstance(error, SystemError) and isinstance(error.__cause__, KeyboardInterrupt):
            return exit_codes.INTERRUPTED
        if not isinstance(error, SystemExit) or error.code:
            _end_after_error(error, silo, os.path.basename(file))
            return 1
    received = ending_signal()
    if received:
        silo.send(EndedBadly(f"{os.path.basename(file)} exited after signal {received}", False, CODE, ""))
        return 1
    run = script._run
    if run is None or not run.started:  # `attach` replaces it
        silo.send(EndedBadly(NO_LOOP.format(os.path.basename(file)), True, CODE, ""))
        return 1
    try:
        run.end()
    except Unsupported as error:  # no line of the script is running
        silo.send(_failed(error, os.path.basename(file))._replace(text=f"{os.path.basename(file)}: {error}"))
        return 1
    return 0


def _run_as_main(file: str) -> None:
    """Runs the script in the module that has always been ``__main__``. `runpy` would make another, but libraries keep
    the one that they find at their import, and multiprocessing looks there for the classes of its workers' results."""
    collect_all_at_exit()
    loader = SourceFileLoader("__main__", file)
    scope = vars(sys.modules["__main__"])
    scope.clear()
    scope.update(dict.fromkeys(("__doc__", "__package__", "__spec__", "__cached__")))
    scope.update(__name__="__main__", __file__=file, __loader__=loader, __builtins__=builtins)
    exec(compile(loader.get_data(file), file, "exec", dont_inherit=True), scope)


def _end_after_error(error: BaseException, silo: ClientLink, name: str) -> None:
    run = script._run
    if run is not None and silo.ranks == 1:  # an answer waits for all ranks, and others may have hung
        run.end_after_error(error)
    failed = _failed(error, name)
    if run is not None and run.may_have_closed_too_early:  # a restart would skip the loop, and end well
        failed = _failed(WrongResult(CLOSED_AFTER_ERROR, failed.text), name)._replace(exception=failed.exception)
    silo.send(failed._replace(after_loop=run is not None and run.has_trained))


def _mapped(shared: SharedModel) -> dict[str, Any]:
    memory = mmap.mmap(shared.descriptor, shared.layout.nbytes)
    os.close(shared.descriptor)
    return shared.layout.views(np.frombuffer(memory, np.uint8))


def _record_signals() -> Callable[[], str]:
    """Returns a function that names a signal by which the script was told to end, if there was one.

    A script's handler may leave the loop, or exit with 0, as Lightning's does. That script has not finished.
    """
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    os.register_at_fork(after_in_child=lambda: signal.set_wakeup_fd(-1))

    def is_ignored(number: int) -> bool:
        return signal.getsignal(number) is scheduler.ignore

    def received() -> str:
        numbers = b""
        with contextlib.suppress(BlockingIOError):
            numbers = os.read(reader, 2**20)
        return next((ending.name for ending in ENDING_SIGNALS if ending in numbers and not is_ignored(ending)), "")

    return received


def _failed(error: BaseException, name: str) -> EndedBadly:
    failure = Failure.of(error)
    return _describe_error(error, name, failure)._replace(code=failure.code)


def _describe_error(error: BaseException, name: str, failure: Failure) -> EndedBadly:
    if isinstance(error, NotSaved):
        return EndedBadly(str(error), False, failure.reason, failure.exception)
    if isinstance(error, Unsupported):
        text = f"{place_of(error) or name}: {error}"
        refusal = EndedBadly(text, True, failure.reason, failure.exception)
        if isinstance(error, FrozenChanged):
            return refusal._replace(is_final=True, spoils_model=error.has_other_values)
        return refusal
    if isinstance(error, BdbQuit):
        text = f"{name} was terminated by its debugger; remove breakpoint(), or debug a silo: umbel run JOB --silo NAME"
        return EndedBadly(text, False, failure.reason, BdbQuit.__name__)
    if isinstance(error, SystemExit):
        text = f"{name} called sys.exit({error.code!r})" + ("; check spec.app.args" if error.code == 2 else "")
    else:
        traceback.print_exception(error)
        text = f"{name} raised {' '.join(described(error).split())}"
    place = "" if isinstance(error, SyntaxError) else f" ({place_of(error)})"  # its text has the place
    return EndedBadly(add_remedy(text + place, error), False, failure.reason, failure.exception)


if __name__ == "__main__":
    from umbel.client.scripts import __main__ as entry  # under its own name, since the script takes over this module

    sys.exit(entry.main())
