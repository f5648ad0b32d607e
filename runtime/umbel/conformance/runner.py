"""Runs the checks: each with a new server and a new process of the client, on loopback."""

import asyncio
import contextlib
import os
import signal
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from umbel.algorithms import strategy_of
from umbel.algorithms.algorithm import Algorithm
from umbel.common.processes.process_start import start_or_undo
from umbel.conformance import listeners
from umbel.conformance.played_server import PlayedServer
from umbel.conformance.scenario import UID, ClientFault, Scenario, Subject
from umbel.conformance.suite import CHECKS
from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.server.starting_state import starting_state
from umbel.server.storage.checkpoint_store import CheckpointStore
from umbel.wire import frames, pki
from umbel.wire.credentials import Credentials
from umbel.wire.transport import Broadcast, Limits

END_SECONDS = 5.0
PLACEHOLDERS = ("{url}", "{name}", "{tls}", "{silo}", "{folder}")


@dataclass(frozen=True)
class Result:
    """The result of one check.

    Attributes:
        fault: Empty if the client has passed.
        note: What could not be tested, or which optional behavior the client lacks.
    """

    check: str
    promise: str
    fault: str
    note: str = ""


@dataclass(frozen=True)
class Candidate:
    """The client under test, and how to run it.

    Attributes:
        command: The command that starts the client, with ``PLACEHOLDERS``.
        scheme: The URL scheme, which selects the transport.
        patience: The timeout for a training, in seconds.
        silo: The name in the client's certificate.
        at_once: The number of checks that run concurrently.
    """

    command: Sequence[str]
    scheme: str
    patience: float
    silo: str
    at_once: int = 1


def names() -> list[str]:
    return list(CHECKS)


async def run(
    job: FederatedJob, source: Path, folder: Path, candidate: Candidate, only: Sequence[str]
) -> AsyncIterator[Result]:
    """Runs the conformance checks, and yields each result.

    Args:
        source: The folder with the job's module.
        folder: The working directory for all files.

    Raises:
        InitialModelError: There is no usable initial model. Other errors of ``starting_state`` also propagate.
    """
    if job.spec.app.program:
        raise CliError("there are no checks of a client that answers questions; use a job that trains")
    start = await starting_state(job, CheckpointStore(folder / "checkpoints", UID), [str(source)], [source])
    half = max(1, start.model.nbytes // 2)  # a download can only break off between two frames
    model = frames.broadcast(version=0, model=start.model, frame_bytes=min(half, frames.FRAME_BYTES))
    strategy = strategy_of(job)
    if isinstance(strategy, Algorithm):
        name = job.spec.strategy.name
        raise CliError(f"spec.strategy.name: there are no checks of the client-side logic of {name}; use FedAvg here")
    config = job.spec.settings().of(candidate.silo)
    subject = Subject(
        job=job.over(candidate.scheme),
        strategy=strategy,
        down=start.down,
        up=start.up,
        model=start.model,
        config=config,
    )
    turns = asyncio.Semaphore(candidate.at_once)

    async def in_turn(name: str) -> Result:
        async with turns:
            return await _run_check(name, subject, model, folder, candidate)

    results = [asyncio.create_task(in_turn(name)) for name in CHECKS if not only or name in only]
    try:
        for result in results:
            yield await asyncio.shield(result)  # all are cancelled together, so that no further client starts
    finally:
        for result in results:
            result.cancel()
        await asyncio.gather(*results, return_exceptions=True)


async def _run_check(name: str, subject: Subject, model: Broadcast, folder: Path, candidate: Candidate) -> Result:
    check = CHECKS[name]
    try:
        async with _start_scenario(subject, model, folder / name, candidate, check.impostor) as scenario:
            await check.play(scenario)
    except ClientFault as fault:
        return Result(name, check.promise, f"{fault} (its output: {folder / name / 'output'})")
    return Result(name, check.promise, fault="", note=scenario.note)


@contextlib.asynccontextmanager
async def _start_scenario(
    subject: Subject, model: Broadcast, folder: Path, candidate: Candidate, wrong: str
) -> AsyncIterator[Scenario]:
    """Starts a server and the client for one check.

    Args:
        wrong: The deliberate defect of the server's certificate, if any.
    """
    metadata = subject.job.metadata
    ca = pki.Authority.create(folder / "ca")
    name = pki.server_name(metadata.name, metadata.namespace)
    pool = subject.job.spec.pool
    own = pki.silo_id(pki.TRUST_DOMAIN, candidate.silo) if pool is None else pki.pool_id(pki.TRUST_DOMAIN, pool.name)
    ca.issue(folder / "client", own)
    credentials = _server_credentials(folder, ca, metadata.namespace, job=metadata.name, name=name, wrong=wrong)
    server = PlayedServer(UID, model)
    limits = Limits(
        members=1, trust_domain=pki.TRUST_DOMAIN, round_timeout_seconds=subject.job.spec.rounds.timeout_seconds
    )
    listener = await listeners.listen(candidate.scheme, server, credentials, limits)
    (folder / "state").mkdir()
    values = (
        f"{candidate.scheme}://{listener.address.rpartition('/')[2]}",
        name,
        folder / "client",
        candidate.silo,
        folder / "state",
    )
    command = [_fill_placeholders(word, values) for word in candidate.command]
    try:
        async with contextlib.AsyncExitStack() as processes:
            output = folder / "output"

            async def start() -> asyncio.subprocess.Process:
                return await processes.enter_async_context(client_process(command, output))

            yield Scenario(subject, server, await start(), patience=candidate.patience, output=output, start=start)
    finally:
        server.close()
        await listener.stop(0)


def _server_credentials(
    folder: Path, ca: pki.Authority, namespace: str, job: str, name: str, wrong: str
) -> Credentials:
    uri = pki.server_id(pki.TRUST_DOMAIN, namespace, job)
    if wrong == "authority":
        stranger = pki.Authority.create(folder / "stranger")
        issued = stranger.issue(folder / "server", uri, [name])
        (folder / "server/ca.crt").write_bytes(ca.bundle)  # the server still trusts the client
        return issued
    return ca.issue(folder / "server", uri, ["other.umbel.internal" if wrong == "name" else name])


def _fill_placeholders(word: str, values: Sequence[object]) -> str:
    for placeholder, value in zip(PLACEHOLDERS, values, strict=True):
        word = word.replace(placeholder, str(value))
    return word


@contextlib.asynccontextmanager
async def client_process(command: Sequence[str], output: Path) -> AsyncIterator[asyncio.subprocess.Process]:
    """Runs the client in a process group of its own, and ends that group afterwards."""
    with output.open("ab") as file:
        start = asyncio.create_subprocess_exec(
            *command, stdin=asyncio.subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True
        )
        process = await start_or_undo(start, _stop_process_group)
    try:
        yield process
    finally:
        await _stop_process_group(process)


async def _stop_process_group(process: asyncio.subprocess.Process) -> None:
    """Signals the client's group. Its workers may still run even if the client has ended."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        with contextlib.suppress(ProcessLookupError, PermissionError):  # the latter on macOS, for a group of zombies
            os.killpg(process.pid, number)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), END_SECONDS)
            return
