"""The server process of one job, from its options to its exit code.

Each job has a server process of its own, which knows nothing of Kubernetes. The operator and `umbel run` start the same
program, and learn from its exit code whether another start can help. A mistake of the user is one line on standard
error. Any other exception is logged without its text, which could contain private data.

It locks the state directory, raises the server epoch, and finds its model. Only then does it open ports, so that an
error in the configuration is reported before any client can connect.
"""

import asyncio
import errno
import logging
import signal
import sys
from dataclasses import replace

from umbel import job as manifest
from umbel.aggregation.strategy import StrategyError
from umbel.common.contracts import error_lines, exit_codes, job_states
from umbel.job import JobError
from umbel.manifest import preparation
from umbel.server import hardening
from umbel.server.initial_model import InitialModelError
from umbel.server.job_file import read_job
from umbel.server.job_server import JobServer
from umbel.server.model_output import refuse_unwritable
from umbel.server.options import Options
from umbel.server.programs.preparation import PreparationServer, keep_result, kept_result, result_of_model
from umbel.server.programs.process import ProgramUnloadable
from umbel.server.programs.server import ProgramServer
from umbel.server.storage.checkpoint_store import FULL, CheckpointError
from umbel.server.storage.model_uri import ModelUriError
from umbel.server.storage.state_lock import StateInUse, StateLock, StateLocked
from umbel.server.telemetry.tracing import TracingMissing
from umbel.sizing.advice import ServerTooSmall
from umbel.tensors import allocator
from umbel.tensors.layout import LayoutError
from umbel.wire.transport import TransportError

USER_ERRORS = (
    JobError,
    StrategyError,
    InitialModelError,
    ProgramUnloadable,
    LayoutError,
    ServerTooSmall,
    StateLocked,
    CheckpointError,
    ModelUriError,
    TracingMissing,
    TransportError,
    OSError,  # such as a port in use, or a folder that cannot be written
)

# These errors may be temporary: the volume is full, unavailable or slow, for example on NFS.
PASSING = (*FULL, errno.EIO, errno.ESTALE, errno.ETIMEDOUT, errno.ENOTCONN, errno.ENODEV)


def run(options: Options) -> int:
    """Returns the exit code. An error of the user is printed as one line on standard error."""
    hardening.harden()
    hardening.allow_connections()
    allocator.return_freed()
    sys.path[:0] = options.paths
    try:
        return asyncio.run(_run(options))
    except USER_ERRORS as error:
        if isinstance(error, JobError) and options.operator is not None:
            error_lines.print_values(unknownFields=error.unknown_fields)  # then the image is too old for the job
        print(f"umbel: {error}", file=sys.stderr)
        return exit_codes.UNUSABLE_DISK if _may_pass(error) else exit_codes.MISCONFIGURED
    except Exception:
        # The log gets only the class and place of the error, because its text may contain private data.
        logging.getLogger("umbel").exception("fault")
        return exit_codes.FAULT


def _may_pass(error: Exception) -> bool:
    """Whether the same start may succeed later, although nobody changes a setting."""
    if isinstance(error, CheckpointError):
        return error.reason in ("disk_full", "io_error", "fenced")
    return isinstance(error, StateInUse) or (isinstance(error, OSError) and error.errno in PASSING)


async def _run(options: Options) -> int:
    job = read_job(options.job, options.state, has_operator=options.operator is not None)
    lock = StateLock(options.state)
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGTERM, signal.SIGINT):  # until `JobServer.serve` handles them
        loop.add_signal_handler(number, task.cancel)
    try:
        outcome = await _serve(options, job, lock)
        if outcome is None:
            return exit_codes.STOPPED
        return exit_codes.DONE if outcome == job_states.COMPLETE else exit_codes.FAILED
    except asyncio.CancelledError:
        return exit_codes.STOPPED
    finally:
        lock.release()


async def _serve(options: Options, job: manifest.FederatedJob, lock: StateLock) -> str | None:
    """Returns the job's outcome, or None if a signal has stopped the server."""
    await refuse_unwritable(job, options.state)
    if job.spec.app.program:
        return await ProgramServer(options, job, lock.epoch).serve()
    if job.spec.prepare is not None:
        if kept_result(options.state) is None and not preparation.asks(job.spec):
            keep_result(options.state, result_of_model(job, options.folders))
        elif kept_result(options.state) is None:
            server = PreparationServer(options, job, lock.epoch)
            outcome = await server.serve()
            if outcome != job_states.COMPLETE:
                return outcome
            options = replace(options, listen=server.listening)
            lock.advance()
        job = preparation.with_result(job, str(kept_result(options.state)))
    return await (await JobServer.start(options, job, lock.epoch)).serve()
