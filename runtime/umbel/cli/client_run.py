"""Runs the client that ``umbel client`` has set up: it trains, follows the first rank, or answers questions."""

import asyncio
import contextlib
import logging
import math
import os
import signal
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import click

from umbel.cli.stopping import ignore_term, until_stopped
from umbel.client.channel.process import CodeFault, DiskFault, Process
from umbel.client.channel.requests import ClientSetup
from umbel.client.connection import already_ended, fence, giving_up
from umbel.client.connection.code_check import CodeCheck
from umbel.client.connection.device_member import DeviceMember
from umbel.client.connection.job_admission import JobFinished, admit_job
from umbel.client.connection.member import NotApproved, Paused, RefusedError
from umbel.client.connection.successive_jobs import SuccessiveJobs
from umbel.client.connection.training_member import TrainingMember
from umbel.client.eligibility.gate import Gate
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.eligibility.rest import Rest
from umbel.client.environment import workdir
from umbel.client.privacy.protection import Protection
from umbel.client.ranks.follower import follow
from umbel.client.ranks.leader import RankLost, leading
from umbel.client.ranks.local import local_ranks
from umbel.client.ranks.place import Place
from umbel.client.reporting import ending
from umbel.client.reporting.time_totals import Timekeeper
from umbel.client.storage.job_ledger import MODEL, JobLedger
from umbel.client.work.user_code import UserCode
from umbel.common.contracts import exit_codes, job_states
from umbel.common.contracts.client_requeue import REQUEUE_VARIABLE
from umbel.common.contracts.script_command import ScriptCommand
from umbel.errors import CliError
from umbel.privacy.terms import PrivacyFile
from umbel.programs.answering_code import AnsweringCode
from umbel.programs.answering_member import AnsweringMember
from umbel.programs.preparing_member import PreparingMember
from umbel.sizing.silo import SiloTooSmall
from umbel.wire.credentials import Credentials
from umbel.wire.transport import Connection

log = logging.getLogger("umbel.client")

NO_FILES = ".umbel-no-files"  # an empty folder in the state, which stands for that of an installed client

Connect = Callable[[], Awaitable[Connection]]


class ClientOptions(NamedTuple):
    """The options of `umbel client` that say how the client runs.

    Attributes:
        rank_host: The address at which the other ranks reach the first rank. If empty, its host name is used.
        pause_after: The idle seconds after which the client pauses, or None if it stays.
        gate: The conditions under which a pool's device connects; None for a named silo.
        jobs: The value of --jobs, which is infinite for ``all``.
    """

    place: Place
    rank_host: str
    reports: list[Path]
    token: tuple[str, str] | None
    stop_seconds: float
    guard: EligibilityGuard | None
    rest: Rest
    local_ranks: int
    weight: int
    pause_after: float | None = None
    gate: Gate | None = None
    jobs: float | None = None


def run_client(
    setup: ClientSetup,
    algorithm: str,
    scratch: Path,
    connect: Connect,
    credentials: Credentials | None,
    approved: PrivacyFile | None,
    options: ClientOptions,
) -> int:
    """Runs the client in a working directory below ``scratch``, and returns its exit code."""
    _read_from_jobs_folder(setup)
    timekeeper = Timekeeper(Path(setup.state))
    try:
        with workdir.provided(scratch, alone=options.place.size == 1 and not options.token) as own:
            if approved is not None and approved.terms.program:
                work = _answer(replace(setup, workdir=own), connect, credentials, approved, options)
            elif options.jobs is not None:
                work = _take_part_in_jobs(
                    replace(setup, workdir=own, algorithm=algorithm), connect, credentials, options
                )
            else:
                run = _follow if options.place.rank else partial(_take_part, approved=approved, timekeeper=timekeeper)
                work = run(replace(setup, workdir=own, algorithm=algorithm), connect, credentials, options)
            if options.reports and not options.place.rank:  # only an agent shows the totals
                work = _keeping_time(work, timekeeper)
            return asyncio.run(_saying_why(work, setup, connect, options))
    except Paused:
        ending.say_paused(options.reports, Path(setup.state), options.token[1] if options.token else "")
        return exit_codes.PAUSED
    except DiskFault as error:
        click.echo(f"umbel: {error}", err=True)
        return exit_codes.UNUSABLE_DISK
    except (RefusedError, CodeFault, SiloTooSmall) as error:
        raise CliError(str(error)) from error
    except RankLost as error:
        click.echo(f"umbel: {error}", err=True)
        return exit_codes.STOPPED
    finally:
        if scratch != Path(setup.state) and not setup.has_script:
            workdir.warn_of_loss(scratch, Path(setup.state))


def _read_from_jobs_folder(setup: ClientSetup) -> None:
    """Without a container, an agent starts a client in its state directory. A script's relative paths have to find the
    job's files there too, as they do in a pod. With spec.app.keepFiles, so do a client's."""
    if Path.cwd() != Path(setup.state).resolve():
        return
    command = ScriptCommand.of(setup.client)
    folder = command.folder_among(setup.paths) if command else None
    if folder is None and workdir.keeps_files():
        folder = next((Path(path) for path in setup.paths if os.path.isdir(path)), Path(setup.state, NO_FILES))
        folder.mkdir(exist_ok=True)
    if folder:
        os.environ.setdefault(workdir.SOURCE, str(folder))


async def _keeping_time(work: Awaitable[int], timekeeper: Timekeeper) -> int:
    async with timekeeper.running():
        return await work


async def _saying_why(work: Awaitable[int], setup: ClientSetup, connect: Connect, options: ClientOptions) -> int:
    """Does the work. If the client has to give up, its agent and its server learn the reason."""
    try:
        return await work
    except (CodeFault, NotApproved, SiloTooSmall) as error:
        if isinstance(error, SiloTooSmall) and ending.MESSAGE in options.reports:
            ending.say_too_small(error.advised)
        failure = giving_up.failure_of(error)
        if failure:
            failure = failure.shared(setup.shares_exceptions)
            giving_up.note(failure, Path(setup.state), options.reports)
            if options.gate is None or await options.gate.find_obstacle() is None:
                await giving_up.tell_server(failure, connect)
        raise


async def _follow(setup: ClientSetup, connect: Connect, credentials: Credentials | None, options: ClientOptions) -> int:
    if options.reports and await already_ended.ended_job(Path(setup.state), connect):
        return 0
    for number in (signal.SIGTERM, signal.SIGINT):  # rank 0 handles them for all
        asyncio.get_running_loop().add_signal_handler(number, lambda: None)
    return await follow(setup, options.place, _shared(credentials))


async def _take_part(
    setup: ClientSetup,
    connect: Connect,
    credentials: Credentials | None,
    options: ClientOptions,
    approved: PrivacyFile | None,
    timekeeper: Timekeeper,
) -> int:
    member: TrainingMember | None = None

    async def take_part(ledger: JobLedger | None) -> None:
        state = Path(setup.state)
        if options.reports:
            if options.gate is not None and ending.final_job(state):
                await options.gate.wait_until_open()
            job = await already_ended.ended_job(state, connect)
            if job:
                return ending.say_ended(job_states.COMPLETE, state, job, options.reports)
        protection = Protection(
            Path(setup.privacy) if setup.privacy else None,
            setup.silo,
            state,
            credentials,
            notes_rounds=bool(options.reports),
            pod_messages=[path for path in options.reports if path == ending.MESSAGE],
            charge_job=ledger.charge if ledger else None,
            copies=ledger.copies if ledger else None,
        )

        async def work(code: UserCode) -> tuple[str, str]:
            nonlocal member
            ended = await _prepare(setup, connect, credentials, approved, options)
            if ended:
                return ended
            member = _make_member(setup, code, connect, protection, options, ledger)
            try:
                return await member.run(), code.job_uid
            except JobFinished as finished:
                log.info("%s", finished)
                return job_states.COMPLETE, finished.uid

        if options.place.size == options.local_ranks == 1:
            code = UserCode(Process(setup), state, shares_exceptions=setup.shares_exceptions, timekeeper=timekeeper)
            outcome, uid = await work(code)
        else:
            shared = _shared(credentials)
            if options.local_ranks > 1:
                ranks = local_ranks(setup, options.local_ranks, shared)
            else:
                ranks = leading(setup, options.place, shared, options.rank_host)
            async with ranks as leader:
                code = UserCode(leader, state, shares_exceptions=setup.shares_exceptions, timekeeper=timekeeper)
                outcome, uid = await leader.guard(work(code))
        if ledger and ledger.has_model_of(uid):
            ledger.finish(uid)
        ending.say_ended(outcome, state, uid, options.reports)

    async def leave() -> None:
        if member is not None:
            is_replaced = REQUEUE_VARIABLE in os.environ
            requeues = is_replaced or "SLURM_JOB_ID" in os.environ
            await member.leave(options.stop_seconds, requeues=requeues, cut_short=not is_replaced)

    with _ledger_for_one_job(Path(setup.state)) if options.gate else contextlib.nullcontext() as ledger:
        taking_part = take_part(ledger)
        status = await until_stopped(_fenced(taking_part, options.token) if options.token else taking_part, leave)
    ignore_term()
    return status


@contextlib.contextmanager
def _ledger_for_one_job(state: Path) -> Iterator[JobLedger]:
    """Yields the ledger of a device without --jobs, which has approved one privacy budget."""
    with JobLedger.locked(state, limit=1) as ledger:
        ledger.require_no_job_folder()
        yield ledger


async def _take_part_in_jobs(
    setup: ClientSetup, connect: Connect, credentials: Credentials | None, options: ClientOptions
) -> int:
    """Runs a device with --jobs."""
    state = Path(setup.state)
    member: TrainingMember | None = None

    async def take_part(ledger: JobLedger, uid: str, folder: Path) -> None:
        nonlocal member
        protection = Protection(
            Path(setup.privacy) if setup.privacy else None,
            setup.silo,
            folder,
            credentials,
            device_state=state,
            charge_job=ledger.charge,
            copies=ledger.copies,
        )
        process = Process(replace(setup, state=str(folder), stored_model=str(state / MODEL)))
        code = UserCode(process, folder, shares_exceptions=setup.shares_exceptions)
        member = _make_member(setup, code, connect, protection, options, ledger, job_uid=uid)
        try:
            await member.run()
        finally:
            member = None
            process.shared.close()

    async def follow_jobs() -> None:
        assert options.gate is not None, "only a device has --jobs"
        with JobLedger.locked(state, options.jobs or math.inf) as ledger:
            await _check_import(setup)
            await SuccessiveJobs(
                ledger, connect, partial(take_part, ledger), gate=options.gate, rest=options.rest
            ).run()

    async def leave() -> None:
        if member is not None:
            await member.leave(options.stop_seconds)

    status = await until_stopped(_fenced(follow_jobs(), options.token) if options.token else follow_jobs(), leave)
    ignore_term()
    return status


async def _check_import(setup: ClientSetup) -> None:
    """Imports the user's client now, since the first job may be weeks away. Raises CodeFault."""
    process = Process(setup)
    code = UserCode(process, Path(setup.state))
    try:
        await code.begin()
    finally:
        await code.close()
        process.shared.close()


def _make_member(
    setup: ClientSetup,
    code: UserCode,
    connect: Connect,
    protection: Protection,
    options: ClientOptions,
    ledger: JobLedger | None,
    job_uid: str | None = None,
) -> TrainingMember:
    if options.gate is not None:
        return DeviceMember(
            code,
            connect,
            options.gate,
            guard=options.guard,
            rest=options.rest,
            protection=protection,
            weight=options.weight,
            code_check=CodeCheck(setup.client, setup.paths, is_device=True),
            job_uid=job_uid,
            admit_job=partial(admit_job, ledger) if ledger else None,
        )
    return TrainingMember(
        code,
        connect,
        guard=options.guard,
        rest=options.rest,
        protection=protection,
        weight=options.weight,
        code_check=CodeCheck.if_asked(setup.client, setup.paths),
        pause_after=options.pause_after,
        in_batch_job="SLURM_JOB_ID" in os.environ,
    )


async def _prepare(
    setup: ClientSetup,
    connect: Connect,
    credentials: Credentials | None,
    approved: PrivacyFile | None,
    options: ClientOptions,
) -> tuple[str, str] | None:
    """Takes part in spec.prepare. Returns the job's outcome and uid if it has ended there."""
    if approved is None or not approved.terms.preparing_silos:
        return None
    file = Path(setup.privacy)
    state = Path(setup.state)
    protection = Protection(file, setup.silo, state, credentials, preparing=True)
    member = PreparingMember(setup, approved, connect, options.guard, protection)
    outcome = await member.until_prepared()
    return (outcome, member.job_uid) if outcome else None


async def _answer(
    setup: ClientSetup, connect: Connect, credentials: Credentials | None, approved: PrivacyFile, options: ClientOptions
) -> int:
    if options.place.size > 1:
        raise CliError("a silo answers questions in one process; start one task, not several ranks")

    async def answer() -> None:
        protection = Protection(Path(setup.privacy), setup.silo, Path(setup.state), credentials)
        member = AnsweringMember(AnsweringCode(setup), approved, connect, options.guard, protection)
        ending.say_ended(await member.run(), Path(setup.state), member.job_uid, options.reports)

    status = await until_stopped(_fenced(answer(), options.token) if options.token else answer())
    ignore_term()
    return status


async def _fenced(work: Coroutine[Any, Any, None], token: tuple[str, str]) -> None:
    """Do ``work`` until another process takes over the token. That stops the client as a signal does."""
    file, mine = token
    task = asyncio.ensure_future(work)
    watch = asyncio.ensure_future(fence.until_taken_over(Path(file), mine))
    try:
        await asyncio.wait((task, watch), return_when=asyncio.FIRST_COMPLETED)
        if not task.done():
            raise asyncio.CancelledError
        task.result()
    finally:
        for each in (task, watch):
            each.cancel()
        await asyncio.gather(task, watch, return_exceptions=True)


def _shared(credentials: Credentials | None) -> Credentials:
    if credentials is None:
        raise CliError("a client with several ranks needs --tls, since the ranks identify one another by its key")
    return credentials
