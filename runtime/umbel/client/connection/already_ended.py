"""Finds out whether this silo's part in the job had ended before the client was started again.

It had if the state folder holds the final model of this job. The folder may also hold the final model of another job.
Only the server can say which job it serves, so it is asked. If no server answers, the job has ended too: a client that
kept reconnecting would never get an answer.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path

from umbel.client.protocol.messages import hello
from umbel.client.reporting.ending import final_job
from umbel.common.backoff import Backoff
from umbel.common.contracts.protocol_features import JOB_UID_ONLY
from umbel.wire.transport import Connection, TransportError

log = logging.getLogger("umbel.client")

ANSWER_SECONDS = 60.0  # until a server that is just being started answers


async def ended_job(
    state: Path, connect: Callable[[], Awaitable[Connection]], patience: float = ANSWER_SECONDS
) -> str | None:
    """Returns the job's uid if this silo has nothing left to do in it, or else None."""
    job = final_job(state)
    if job is None:
        return None
    log.info("%s contains a final model; asking the server whether it belongs to this job", state)
    answer = await _served_job(connect, patience)
    if answer is None:
        log.warning("no server answered within %g s; the final model is there, so this silo's part has ended", patience)
    elif answer == job:
        log.info("the final model belongs to this job, so this silo's part has ended")
    else:
        log.info("the stored model belongs to another job; the final model of this job will replace it")
    return job if answer in (None, job) else None


async def _served_job(connect: Callable[[], Awaitable[Connection]], patience: float) -> str | None:
    """Returns the uid of the job whose server answers, "" if the server refuses to tell, or None if none answers in
    time."""
    backoff = Backoff(first=0.5, longest=30.0, fixed=0.0)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(patience):
            while True:
                try:
                    return await _ask_uid(await connect())
                except TransportError as error:
                    if not error.retry:
                        return ""
                await asyncio.sleep(backoff.next())
    return None


async def _ask_uid(connection: Connection) -> str:
    """Returns the uid from the server's Welcome. Without a Declare this does not replace another session of the
    silo."""
    try:
        session = await connection.session()
        await session.send(hello([JOB_UID_ONLY]))
        async for message in session:
            return message.welcome.job_uid
        raise TransportError("the server ended the session", retry=True)
    finally:
        await connection.close()
