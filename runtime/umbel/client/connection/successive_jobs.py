"""Takes part in one job after the other at the same address, for ``umbel client --jobs``.

Between jobs the device asks the server which job it runs, and closes the session after Welcome. A new job then gets its
own state folder and its own process of the user's code. A job that the device cannot join does not end the client.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from umbel.client.channel.process import CodeFault, DiskFault
from umbel.client.connection import giving_up
from umbel.client.connection.device_member import JobReplaced
from umbel.client.connection.device_retries import DeviceBackoff, explain_certificate
from umbel.client.connection.member import ComeBack, RefusedError, raise_refusal
from umbel.client.eligibility.gate import Gate
from umbel.client.eligibility.rest import Rest
from umbel.client.protocol.messages import hello
from umbel.client.storage.job_ledger import JobLedger
from umbel.common.backoff import Backoff
from umbel.common.contracts.protocol_features import JOB_UID_ONLY
from umbel.sizing.silo import SiloTooSmall
from umbel.wire.transport import Connection, TransportError

log = logging.getLogger("umbel.client")

RETRY_JOB_SECONDS = 86_400.0  # after which the device tries a job again that it could not join
ANSWER_SECONDS = 60.0


class SuccessiveJobs:
    """A device's loop over the jobs at one address.

    Args:
        take_part: Runs the job with this uid in this state folder, until the job has ended.
    """

    def __init__(
        self,
        ledger: JobLedger,
        connect: Callable[[], Awaitable[Connection]],
        take_part: Callable[[str, Path], Awaitable[object]],
        *,
        gate: Gate,
        rest: Rest,
        backoff: Backoff | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._ledger = ledger
        self._connect = connect
        self._take_part = take_part
        self._gate = gate
        self._rest = rest
        self._backoff = backoff or DeviceBackoff()
        self._clock = clock
        self._last_job: str | None = None
        self._retry_at: float | None = None  # set if the device could not join the last job
        self._logged_topic = ""

    async def run(self) -> None:
        """Returns when the device has used up its jobs.

        Raises:
            DiskFault: The state cannot be written.
            TransportError: The address or the credentials cannot be used at all.
        """
        pause = 0.0
        while not self._ledger.is_done:
            await asyncio.sleep(pause)
            if rest := self._rest.seconds_left():
                log.info("%s", ComeBack(rest))
                await self._rest.wait()
            await self._gate.wait_until_open()
            try:
                uid = await self._ask_for_job()
            except ComeBack as dismissal:
                self._rest.begin(dismissal.seconds)
                pause = max(dismissal.seconds, self._backoff.next())
                continue
            if uid is not None:
                await self._handle_job(uid)
            pause = self._backoff.next()
        log.info(
            "this device has reached its job limit: it has taken part in %d, and --jobs allows no more",
            self._ledger.used,
        )

    async def _handle_job(self, uid: str) -> None:
        if self._ledger.has_closed(uid):
            self._log_once("finished", "this device has finished the server's job; waiting for the next job")
        elif self._ledger.may_join(uid):
            await self._try_job(uid)
        else:
            log.warning("another job has replaced the last job that --jobs allows")
            self._ledger.close_current()

    async def _try_job(self, uid: str) -> None:
        if uid != self._last_job:
            self._last_job = uid
            self._retry_at = None
            self._logged_topic = ""
            self._backoff.reset()
        elif self._retry_at is not None and self._clock() < self._retry_at:
            return
        try:
            await self._take_part(uid, self._ledger.open(uid))
        except JobReplaced:
            log.info("another job has replaced this device's job")
        except DiskFault:
            raise
        except (RefusedError, CodeFault, SiloTooSmall) as error:
            await self._skip_job(error)
        except TransportError as error:
            self._log_once("failed", f"{error}; trying again later", logging.WARNING)
        else:
            self._ledger.finish(uid)
            self._backoff.reset()

    async def _skip_job(self, error: RefusedError | CodeFault | SiloTooSmall) -> None:
        is_first_try = self._retry_at is None
        self._retry_at = self._clock() + RETRY_JOB_SECONDS
        if not is_first_try:
            return
        log.error("this device cannot take part in the job: %s; it keeps its model, and waits for another job", error)
        failure = giving_up.failure_of(error)
        if failure and await self._gate.find_obstacle() is None:
            await giving_up.tell_server(failure.shared(with_exception=False), self._connect)

    async def _ask_for_job(self) -> str | None:
        """Returns the uid of the server's job, or None if the server does not tell it now. Raises ComeBack."""
        connection = await self._connect()
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                return await self._read_uid(connection)
        except RefusedError as error:
            self._log_once("refused", f"{error}; waiting for another job", logging.WARNING)
        except (TransportError, TimeoutError) as error:
            if explanation := explain_certificate(str(error)):
                self._log_once("certificate", explanation, logging.ERROR)
            else:
                self._log_once("outage", f"no job answers at the server's address ({error}); waiting for a job")
        finally:
            await connection.close()
        return None

    async def _read_uid(self, connection: Connection) -> str:
        session = await connection.session()
        try:
            await session.send(hello([JOB_UID_ONLY]))
            async for message in session:
                if message.HasField("refused"):
                    raise_refusal(message.refused)
                if message.HasField("welcome"):
                    return message.welcome.job_uid
            raise TransportError("the server ended the session", retry=True)
        finally:
            with contextlib.suppress(TransportError):
                await session.close()

    def _log_once(self, topic: str, text: str, level: int = logging.INFO) -> None:
        """Logs why the device waits, unless that is what it has logged last."""
        if topic != self._logged_topic:
            self._logged_topic = topic
            log.log(level, "%s", text)
