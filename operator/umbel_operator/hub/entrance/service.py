"""Accepts tunnels and connects each with its target.

The entrance faces the internet, so it has no key of the federation and may change nothing at the hub. What it carries
is the TLS between a silo and the target, which authenticates both again.
"""

import asyncio
import contextlib
import logging
import secrets
import time
from collections import Counter as Tally
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass

import aiohttp
from aiohttp import web
from aiohttp.http import HttpProcessingError
from cryptography.hazmat.primitives.asymmetric import ec
from prometheus_client import CollectorRegistry, Counter, Gauge

from umbel.wire.address import caller_address
from umbel_operator.hub.entrance.directory import Address, Directory
from umbel_operator.hub.join.rate_limits import RateLimits
from umbel_operator.service import logs
from umbel_operator.tunnel import carry, protocol
from umbel_operator.tunnel.protocol import Challenge, TunnelRequest, TunnelVerdict

REQUEST_SECONDS = 10.0
DIAL_SECONDS = 5.0
JOIN_SECONDS = 60.0  # the longest life of a tunnel to the join service, which anybody may open
OPENED = "Opened"
SERVER = "server"
OUTCOMES = (
    *(OPENED, protocol.MALFORMED, protocol.THROTTLED),
    *(protocol.NOT_JOINED, protocol.UNKNOWN_TARGET, protocol.UNREACHABLE),
)


@dataclass(frozen=True, slots=True)
class EntranceLimits:
    """The connection and rate limits of one replica.

    A stranger is an unauthenticated caller, identified by its address. Strangers have separate limits, so they cannot
    exhaust the silos' limits. A silo's limits apply once to its agent and once to its clients.

    Attributes:
        handshakes: The maximum number of callers that have not answered the challenge yet.
    """

    handshakes: int = 1024
    silo_connections: int = 128
    connections: int = 8192
    stranger_connections: int = 64
    strangers_connections: int = 1024
    silo_per_minute: int = 1200
    stranger_per_minute: int = 60


class TunnelRefused(Exception):
    """Ends the opening of a tunnel. The caller is told the reason and the message."""

    def __init__(self, reason: str, message: str) -> None:
        self.verdict = TunnelVerdict(refused=reason, message=message)


class Slots:
    """Counts open connections, by caller and in all."""

    def __init__(self, each: int, together: int) -> None:
        self._each = each
        self._free = together
        self._taken: Tally[str] = Tally()

    @contextlib.contextmanager
    def take(self, caller: str) -> Iterator[None]:
        """Holds one connection slot for the caller while the context is open.

        Raises:
            TunnelRefused: The caller's limit or the total limit is reached.
        """
        if not self._free or self._taken[caller] >= self._each:
            raise TunnelRefused(protocol.THROTTLED, "the entrance has too many open connections; try again later")
        self._free -= 1
        self._taken[caller] += 1
        try:
            yield
        finally:
            self._free += 1
            self._taken[caller] -= 1
            if not self._taken[caller]:
                del self._taken[caller]


class Handshakes:
    """Limits the callers whose answer to the challenge is awaited. Nobody can tell a silo among them, so a new one is
    never refused. Instead, the address with the most loses its oldest: a silo answers within one round trip."""

    def __init__(self, most: int) -> None:
        self._free = most
        self._waiting: dict[str, list[asyncio.Timeout]] = {}  # by address, the oldest first

    @contextlib.asynccontextmanager
    async def wait(self, address: str) -> AsyncIterator[None]:
        """Holds a handshake slot. If none is free, evicts the oldest handshake of the busiest address.

        Raises:
            TimeoutError: The handshake takes longer than REQUEST_SECONDS.
            TunnelRefused: A newer handshake has evicted this one.
        """
        if not self._free:
            crowded = max(self._waiting, key=lambda each: len(self._waiting[each]))
            oldest = self._waiting[crowded][0]
            self._release(crowded, oldest)
            if not oldest.expired():
                oldest.reschedule(0)
        limit = asyncio.timeout(REQUEST_SECONDS)
        self._waiting.setdefault(address, []).append(limit)
        self._free -= 1
        try:
            async with limit:
                yield
        except TimeoutError:
            if limit in self._waiting.get(address, ()):
                raise
            raise TunnelRefused(protocol.THROTTLED, "the entrance has too many callers; try again later") from None
        finally:
            self._release(address, limit)

    def _release(self, address: str, limit: asyncio.Timeout) -> None:
        own = self._waiting.get(address, [])
        if limit in own:
            own.remove(limit)
            self._free += 1
            if not own:
                del self._waiting[address]


@dataclass(frozen=True, slots=True)
class Permit:
    """The authorization for one tunnel.

    Attributes:
        caller: The name whose limits the tunnel counts against.
        silo: The authenticated silo, or "" for a stranger.
        key: The silo's key, or None for a stranger.
    """

    caller: str
    silo: str
    key: ec.EllipticCurvePublicKey | None
    target: str
    address: Address


def _is_own_fault(record: logging.LogRecord) -> bool:
    """Returns whether a log record is an error of the entrance itself.

    Without this filter, aiohttp would log every malformed request and unknown subprotocol, with the caller's own text.
    """
    error = record.exc_info[1] if record.exc_info else None
    return record.levelno >= logging.ERROR and not isinstance(error, HttpProcessingError)


class EntranceService:
    """Serves the tunnels' WebSockets.

    Args:
        proxies: How many of the hub's proxies, such as its ingress, append to X-Forwarded-For.
    """

    def __init__(
        self, directory: Directory, registry: CollectorRegistry, proxies: int = 0, limits: EntranceLimits | None = None
    ) -> None:
        limits = limits or EntranceLimits()
        now = time.monotonic()
        self._directory = directory
        self._proxies = proxies
        self._handshakes = Handshakes(limits.handshakes)
        self._silos = Slots(limits.silo_connections, limits.connections)
        self._strangers = Slots(limits.stranger_connections, limits.strangers_connections)
        self._silo_rates = RateLimits(limits.silo_per_minute, 100 * limits.silo_per_minute, now)
        self._stranger_rates = RateLimits(limits.stranger_per_minute, 10 * limits.stranger_per_minute, now)
        self._open: dict[str, dict[asyncio.Task[None], Permit]] = {}  # by silo
        self._warn = logs.BoundedWarnings().warning
        self._warn_of_target = logs.BoundedWarnings().warning
        self._request_counter = Counter(
            "fl_entrance_requests", "Requests for a tunnel.", ["outcome"], registry=registry
        )
        self._tunnels = Gauge("fl_entrance_tunnels", "Open tunnels.", ["target"], registry=registry)
        self._bytes = Counter("fl_entrance_bytes", "Bytes in both directions.", ["target"], registry=registry)
        for outcome in OUTCOMES:
            self._request_counter.labels(outcome)
        for target in (protocol.JOIN, protocol.API, SERVER):
            self._tunnels.labels(target)
            self._bytes.labels(target)

    def application(self) -> web.Application:
        async def end_all(_: web.Application) -> None:
            for tunnels in self._open.values():
                for task in tunnels:
                    task.cancel()

        async def is_up(_: web.Request) -> web.Response:  # the health checks of many load balancers ask for /
            return web.Response(text="This is the entrance of an Umbel hub.\n")

        for name in ("aiohttp.server", "aiohttp.websocket"):
            logging.getLogger(name).addFilter(_is_own_fault)
        app = web.Application(client_max_size=protocol.MESSAGE_CHARACTERS)
        app.add_routes([web.get(protocol.PATH, self._accept), web.get("/", is_up)])
        app.on_shutdown.append(end_all)
        return app

    def review(self, silo: str) -> None:
        """Ends the tunnels that the directory does not permit any more."""
        for task, permit in self._open.get(silo, {}).items() if silo else ():
            if (self._directory.key(silo), self._directory.find(permit.target, silo)) != (permit.key, permit.address):
                task.cancel()

    async def _accept(self, http: web.Request) -> web.StreamResponse:
        socket = web.WebSocketResponse(
            protocols=(protocol.SUBPROTOCOL,), compress=False, max_msg_size=carry.MESSAGE_BYTES
        )
        origin = self._address_of(http)
        transport = http.transport
        if socket.can_prepare(http).protocol is None:
            self._note_refusal(protocol.MALFORMED, origin)
            raise web.HTTPUpgradeRequired(text=f"open a WebSocket with the subprotocol {protocol.SUBPROTOCOL}\n")
        try:
            await socket.prepare(http)
            permit = await self._admit(socket, origin)
            with (self._silos if permit.silo else self._strangers).take(permit.caller):
                await self._serve(socket, permit)
        except TunnelRefused as refused:
            self._note_refusal(refused.verdict.refused, origin)
            with contextlib.suppress(OSError):
                await socket.send_str(refused.verdict.model_dump_json())
        except OSError:
            if not socket.prepared:  # the caller has gone
                raise web.HTTPBadRequest from None
        await carry.close(socket)
        with contextlib.suppress(AttributeError):  # asyncio's TLS transport fails like this once it is closed
            if transport is not None and transport.get_write_buffer_size():
                transport.abort()  # or a caller that reads nothing would keep it open
        return socket

    def _note_refusal(self, reason: str, origin: str) -> None:
        self._request_counter.labels(reason).inc()
        if reason != protocol.UNREACHABLE:  # not the caller's fault
            self._warn("a caller was refused", reason=reason, address=origin)

    def _address_of(self, http: web.Request) -> str:
        """Returns the caller's address, from X-Forwarded-For if the hub has proxies.

        Only the last entries of the header count, because a caller can send it with any others.
        """
        forwarded = ",".join(http.headers.getall(aiohttp.hdrs.X_FORWARDED_FOR, ())).split(",")
        forwarded_address = forwarded[-self._proxies].strip() if 0 < self._proxies <= len(forwarded) else ""
        # Azure adds the port, which differs each time.
        return caller_address(forwarded_address[:64] or http.remote or "")

    async def _admit(self, socket: web.WebSocketResponse, origin: str) -> Permit:
        """Challenges the caller, and authorizes its request. A stranger does not learn which silos or jobs exist.

        Raises:
            TunnelRefused: The request is malformed, throttled or not authorized.
            OSError: The connection fails.
        """
        challenge = Challenge(nonce=secrets.token_hex(32), time=time.time())
        await socket.send_str(challenge.model_dump_json())
        try:
            async with self._handshakes.wait(origin):
                request = protocol.read(TunnelRequest, (await socket.receive()).data)
        except ValueError, TimeoutError:
            raise TunnelRefused(protocol.MALFORMED, "answer the challenge with a request that names a target") from None
        key = self._directory.key(request.silo)
        silo = request.silo if key is not None and protocol.is_signed_by(key, request, challenge) else ""
        part = "agent" if request.target in (protocol.JOIN, protocol.API) else "clients"
        caller = f"{silo}/{part}" if silo else origin
        if not (self._silo_rates if silo else self._stranger_rates).admit(caller, time.monotonic()):
            raise TunnelRefused(protocol.THROTTLED, "too many new connections; wait a minute")
        address = self._directory.find(request.target, silo)
        if address is not None:
            return Permit(caller, silo, key if silo else None, request.target, address)
        if silo:
            raise TunnelRefused(protocol.UNKNOWN_TARGET, "no job of this silo has a server of that name")
        message = (
            "no silo with this key is registered at the hub; if it was removed or invited again, join with a new bundle"
        )
        raise TunnelRefused(protocol.NOT_JOINED, message)

    async def _serve(self, socket: web.WebSocketResponse, permit: Permit) -> None:
        """Runs a tunnel until it ends or is cancelled. A tunnel to the join service lasts at most JOIN_SECONDS.

        Raises:
            TunnelRefused: The tunnel cannot be opened.
            OSError: The connection fails.
        """
        task = asyncio.create_task(self._connect(socket, permit))
        tunnels = self._open.setdefault(permit.silo, {})
        tunnels[task] = permit
        try:
            await asyncio.wait([task], timeout=JOIN_SECONDS if permit.target == protocol.JOIN else None)
        finally:
            task.cancel()
            del tunnels[task]
            if not tunnels:
                del self._open[permit.silo]
            await asyncio.wait([task])
        if not task.cancelled():
            task.result()

    async def _connect(self, socket: web.WebSocketResponse, permit: Permit) -> None:
        kind = permit.target if permit.target in (protocol.JOIN, protocol.API) else SERVER
        try:
            async with asyncio.timeout(DIAL_SECONDS):
                streams = await asyncio.open_connection(*permit.address, limit=carry.FRAME_BYTES)
        except OSError as error:
            if kind != SERVER:  # clients try again and again while their server starts
                self._warn_of_target("a target is not reached", name=kind, error=str(error) or "no answer")
            target_name = {
                protocol.JOIN: "the join service",
                protocol.API: "the API server",
                SERVER: "the job's server",
            }[kind]
            raise TunnelRefused(
                protocol.UNREACHABLE, f"the entrance cannot reach {target_name}, which may be starting"
            ) from None
        try:
            await socket.send_str(TunnelVerdict(refused="").model_dump_json())
            self._request_counter.labels(OPENED).inc()
            with self._tunnels.labels(kind).track_inprogress():
                await carry.carry(socket, streams, self._bytes.labels(kind).inc)
        finally:
            streams[1].transport.abort()
