"""Says why a client ends without doing its part, to those who cannot read its log.

The site's agent, or `umbel run`, finds the reason in the client's state or in its pod's last message. The server is
told in a session that consists of one Hello, so that this also works if the user's code could not even be imported.
"""

import asyncio
import contextlib
import json
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

from umbel.client.channel.process import CodeFault
from umbel.client.connection.member import NotApproved, RefusedError
from umbel.client.protocol.messages import hello
from umbel.client.reporting import ending
from umbel.common import files
from umbel.common.contracts.failure_report import FILE, MEMORY, POLICY, Failure
from umbel.sizing.silo import SiloTooSmall
from umbel.wire import failures
from umbel.wire.transport import Connection, TransportError

ANSWER_SECONDS = 3.0


def failure_of(error: CodeFault | RefusedError | SiloTooSmall) -> Failure | None:
    """Returns the reason that others may learn, or None if there is none to tell."""
    if isinstance(error, SiloTooSmall):
        return Failure(MEMORY) if "memory" in error.advised else None
    if isinstance(error, RefusedError):
        return Failure(POLICY) if isinstance(error, NotApproved) else None
    return error.why


def note(failure: Failure, state: Path, reports: Collection[Path]) -> None:
    """Leaves the reason for whoever has started this client. A pod's message keeps what it says already."""
    message = {"failure": failure.as_json()}
    with contextlib.suppress(OSError):
        files.replace(state / FILE, json.dumps(message).encode())
    if ending.MESSAGE in reports:
        with contextlib.suppress(OSError, ValueError, TypeError):
            message = json.loads(ending.MESSAGE.read_text()) | message
        with contextlib.suppress(OSError):
            ending.MESSAGE.write_text(json.dumps(message))


def forget(state: Path) -> None:
    with contextlib.suppress(OSError):
        (state / FILE).unlink(missing_ok=True)


async def tell_server(failure: Failure, connect: Callable[[], Awaitable[Connection]]) -> None:
    """Tries once, and not for long."""
    message = hello()
    message.hello.failure.CopyFrom(failures.to_message(failure))
    with contextlib.suppress(TransportError, TimeoutError):
        async with asyncio.timeout(ANSWER_SECONDS):
            connection = await connect()
            try:
                session = await connection.session()
                await session.send(message)
                await anext(aiter(session), None)  # closing at once could lose the message
            finally:
                await connection.close()
