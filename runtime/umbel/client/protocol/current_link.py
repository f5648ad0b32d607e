"""Gives access to the current session, for work that goes on while the connection is lost and reopened."""

import asyncio
import contextlib
from dataclasses import dataclass, field

from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Connection, Session, TransportError


@dataclass(eq=False)
class Link:
    """One session and its connection. Messages are sent one at a time, because a stream allows only one writer.

    Attributes:
        features: The features in this session's Welcome. The server of the next session may have another version.
    """

    connection: Connection
    session: Session
    features: frozenset[str] = frozenset()
    _sending: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def send(self, message: pb.ClientMessage) -> None:
        """Sends a message once the earlier ones are sent. Raises TransportError."""
        async with self._sending:
            await self.session.send(message)

    async def send_heartbeats(self, seconds: float) -> None:
        """Sends a heartbeat every ``seconds``. A lost connection is reported by the loop that reads messages."""
        with contextlib.suppress(TransportError):
            while True:
                await asyncio.sleep(seconds)
                await self.send(pb.ClientMessage(heartbeat=pb.Heartbeat()))


class CurrentLink:
    """The holder of the current link, which exists from Declare to the end of each session."""

    def __init__(self) -> None:
        self._link: Link | None = None
        # There are two events, because a task cannot wait for an event to be cleared.
        self._up = asyncio.Event()
        self._down = asyncio.Event()
        self._down.set()

    def set(self, link: Link) -> None:
        self._link = link
        self._down.clear()
        self._up.set()

    def clear(self) -> None:
        self._link = None
        self._up.clear()
        self._down.set()

    @property
    def is_up(self) -> bool:
        return self._link is not None

    async def until_lost(self) -> None:
        """Returns when there is no link."""
        await self._down.wait()

    async def get(self) -> Link:
        """Returns the current link, as soon as there is one."""
        # The link may be lost again before this task wakes up.
        while (link := self._link) is None:
            await self._up.wait()
        return link
