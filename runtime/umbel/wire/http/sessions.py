"""The control channel over HTTP, at the server: sessions that consist of many requests and survive lost connections.

The server numbers its messages from 1, and the client requests one after the other. By requesting the next message
it confirms the previous one, so an answer that was lost with a connection is sent again.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator

from umbel.wire import umbel_pb2 as pb
from umbel.wire.mailbox import Mailbox
from umbel.wire.transport import Refusal

GONE_SECONDS = 30.0  # a client counts as gone after this long without a waiting request or a transfer
BROKEN_SECONDS = 10.0  # the same if the connection of its last request broke
MAX_UNREAD = 64  # messages from the client
MAX_EACH = 128  # sessions of one silo; those of lost clients stay open for a while

Key = tuple[str, str]  # a silo, and the name that it gave its session
OpenSession = Callable[[AsyncIterator[pb.ClientMessage]], AsyncGenerator[pb.ServerMessage]]


class ServerSession:
    """One session. ``open_session`` opens it at the service. ``gone(key)`` is called when the client counts as gone.

    It is small, since a server has thousands of them that wait.
    """

    __slots__ = (
        "_collecting",
        "_end_reported",
        "_ended",
        "_gone",
        "_gone_timer",
        "_key",
        "_message",
        "_next",
        "_number",
        "_outbound",
        "_requests",
        "_unread",
    )

    def __init__(self, key: Key, open_session: OpenSession, gone: Callable[[Key], None]) -> None:
        self._key = key
        self._unread: Mailbox[pb.ClientMessage] = Mailbox()
        self._outbound = open_session(self._unread)
        self._gone = gone
        # The last message that was requested.
        self._number = 0
        self._message = b""
        self._next: list[bytes] = []
        self._ended = False
        self._collecting = asyncio.create_task(self._collect(), name="session")
        self._requests: list[asyncio.Future[None]] = []  # they wait for the next message or the end of the session
        self._gone_timer = self._start_timer(GONE_SECONDS)
        self._end_reported: asyncio.Future[None] | None = None

    async def _collect(self) -> None:
        """Takes the service's messages at once, so that its session ends even if the client requests nothing more."""
        try:
            async for message in self._outbound:
                self._next.append(message.SerializeToString())
                del message  # the first one has 2 KiB, and would stay until the next one comes
                self._wake()
        finally:
            self._ended = True
            self._wake()

    def _wake(self) -> None:
        for request in self._requests:
            _finish(request)

    def _start_timer(self, seconds: float) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(seconds, self._gone, self._key)

    def receive(self, message: pb.ClientMessage) -> None:
        """Hands a message to the service. Raises Refusal if the client sends faster than the service reads."""
        if len(self._unread) >= MAX_UNREAD:
            raise Refusal("RESOURCE_EXHAUSTED", "too many messages at a time")
        self._unread.put(message)

    async def message(self, number: int, seconds: float) -> bytes | None:
        """Returns the server's message ``number``, or None if there is none after ``seconds``. Raises Refusal."""
        if number not in (self._number, self._number + 1) or number == 0:
            raise Refusal("INVALID_ARGUMENT", "messages must be requested in order, starting at 1")
        if number > self._number:
            request = self._begin_waiting()
            timer = asyncio.get_running_loop().call_later(seconds, _finish, request)
            patience = BROKEN_SECONDS
            try:
                await request
                patience = GONE_SECONDS
            finally:
                timer.cancel()
                self._end_waiting(request, patience)
        if number > self._number:
            if not self._next and not self._ended:
                return None
            self._advance()
        return self._message

    def _begin_waiting(self) -> asyncio.Future[None]:
        """Returns a future that completes when there is a next message or the session has ended."""
        self._gone_timer.cancel()
        request = asyncio.get_running_loop().create_future()
        self._requests.append(request)
        if self._next or self._ended:
            request.set_result(None)
        return request

    def _end_waiting(self, request: asyncio.Future[None], patience: float) -> None:
        """Removes a pending request, and starts waiting for the client's next request.

        Args:
            patience: The seconds until the client counts as gone if it sends no further request.
        """
        self._requests.remove(request)
        self.expect_request(patience)

    def expect_request(self, patience: float) -> None:
        """The client counts as gone after ``patience`` seconds, unless a request is waiting or comes by then."""
        if not self._requests:
            self._gone_timer.cancel()
            self._gone_timer = self._start_timer(patience)

    def _advance(self) -> None:
        if not self._next:
            _finish(self.end_reported())
            raise Refusal("ABORTED", "the session has ended")
        self._message = self._next.pop(0)
        self._number += 1

    def end_reported(self) -> asyncio.Future[None]:
        """Returns a future that completes once the client was told that the session has ended."""
        if self._end_reported is None:
            self._end_reported = asyncio.get_running_loop().create_future()
        return self._end_reported

    async def close(self) -> None:
        """Ends the session at the service, as if the client had disconnected."""
        self._gone_timer.cancel()
        self._collecting.cancel()
        await asyncio.wait({self._collecting})
        await self._outbound.aclose()


class ServerSessions:
    """All open sessions."""

    def __init__(self) -> None:
        self._open: dict[Key, ServerSession] = {}
        self._gone = self._expire  # one object for all sessions
        self._of_silo: dict[str, list[ServerSession]] = {}
        self._transfers: Counter[str] = Counter()  # how many each silo has under way
        self._closing: set[asyncio.Task[None]] = set()

    def begin(self, key: Key, open_session: OpenSession) -> ServerSession | None:
        """Opens a session. Returns None if it is open, because the client missed the answer. Raises Refusal."""
        if key in self._open:
            return None
        if len(self._of_silo.get(key[0], ())) >= MAX_EACH:
            raise Refusal("RESOURCE_EXHAUSTED", "this silo has too many sessions; wait before you reconnect")
        begun = ServerSession(key, open_session, self._gone)
        self._open[key] = begun
        self._of_silo.setdefault(key[0], []).append(begun)
        return begun

    @property
    def silos(self) -> int:
        """Returns how many silos have a session."""
        return len(self._of_silo)

    def find(self, key: Key) -> ServerSession:
        """Returns an open session. Raises Refusal if it has ended."""
        session = self._open.get(key)
        if session is None:
            raise Refusal("ABORTED", "the session has ended")
        return session

    @contextlib.contextmanager
    def transfer(self, silo: str) -> Iterator[None]:
        """Keeps the silo's newest session alive, since a simple client asks for no messages during a transfer."""
        self._transfers[silo] += 1
        patience = BROKEN_SECONDS
        try:
            yield
            patience = GONE_SECONDS
        finally:
            self._transfers[silo] -= 1
            if not self._transfers[silo]:
                del self._transfers[silo]
            sessions = self._of_silo.get(silo)
            if sessions:
                sessions[-1].expect_request(patience)

    def _expire(self, key: Key) -> None:
        silo = key[0]
        session = self._open.get(key)
        if session is not None and silo in self._transfers and session is self._of_silo[silo][-1]:
            session.expect_request(GONE_SECONDS)
        else:
            self.end(key)

    def end(self, key: Key) -> None:
        ended = self._open.pop(key, None)
        if ended is not None:
            silo = key[0]
            self._of_silo[silo].remove(ended)
            if not self._of_silo[silo]:
                del self._of_silo[silo]
            task = asyncio.create_task(ended.close())
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)

    async def close(self, grace_seconds: float) -> None:
        """Ends all sessions after the service has ended them. Waits up to ``grace_seconds`` for the clients' next
        requests, so that they learn of the end before they lose the server."""
        if self._open:
            await asyncio.wait([each.end_reported() for each in self._open.values()], timeout=grace_seconds)
        for each in list(self._open):
            self.end(each)
        if self._closing:
            await asyncio.wait(set(self._closing))


def _finish(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
