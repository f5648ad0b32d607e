"""The server's side of the HTTP/1.1 transport: checks identity, sizes and paths, then calls the `Service`."""

import asyncio
import base64
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable

from aiohttp import web
from google.protobuf.message import DecodeError

from umbel.common.contracts.pinned_keys import NOT_PINNED
from umbel.wire import address, frames, identity, keepalive, tls
from umbel.wire import umbel_pb2 as pb
from umbel.wire.accepting import Accepting
from umbel.wire.credentials import Credentials
from umbel.wire.http import model as http_model
from umbel.wire.http.codes import STATUS, UPDATE, WAIT
from umbel.wire.http.http2 import AnyVersion
from umbel.wire.http.sessions import ServerSessions
from umbel.wire.http.upload import Incoming
from umbel.wire.listening import listen
from umbel.wire.reading import read
from umbel.wire.transport import Limits, Refusal, Service

BODY_SECONDS = 10.0  # time limit for a message, or for the header of an upload
IDLE_SECONDS = 60.0  # a connection is closed after this long without a request
AGE_SECONDS = 600.0  # a connection is closed at this age, so that the client shows its certificate again
# How long a request waits for a message before the client asks again.
WAIT_SECONDS = 20
LONGEST_WAIT_SECONDS = 600
ADVISED_WAIT_SECONDS = 45  # the most that the server advises: load balancers close a connection after 50 or 60 idle s
TCP_NOTSENT_LOWAT = getattr(socket, "TCP_NOTSENT_LOWAT", 25)  # conda's Python lacks the constant on Linux
# In the kernel. With more, a slow download would seem to stall, and to end long before it does.
UNSENT_BYTES = 256 * 1024
QUESTIONS = 20  # requests per second from all idle clients together
NO_GRPC = {
    "Server": "umbel",
    "Content-Type": "application/grpc",
    "grpc-status": "9",  # FAILED_PRECONDITION, after which a client does not try again
    "grpc-message": "this port is for HTTP; use https:// instead of grpcs://, or connect to the port for gRPC",
}

Handler = Callable[[str, web.BaseRequest, list[str]], Awaitable[web.StreamResponse]]


class HttpListener:
    """An HTTP server that passes the clients' requests on to a `Service`."""

    def __init__(self, service: Service, limits: Limits) -> None:
        self.address = ""
        self._service = service
        self._limits = limits
        self._sessions = ServerSessions()
        self._uploads: set[asyncio.Task[pb.Ack]] = set()
        self._handlers: dict[tuple[str, str, int], Handler] = {
            ("PUT", "sessions", 1): self._begin,
            ("POST", "sessions", 1): self._receive_message,
            ("GET", "sessions", 2): self._send_message,
            ("DELETE", "sessions", 1): self._end,
            ("GET", "models", 2): self._get_model,
            ("POST", "updates", 0): self._put_update,
            ("POST", "held", 0): self._get_held,
            ("POST", "evaluations", 0): self._put_evaluation,
        }
        # Compressed bodies are refused, so aiohttp must not decompress them.
        self._http = web.Server(
            self._answer,
            handler_cancellation=True,
            access_log=None,
            auto_decompress=False,
            keepalive_timeout=IDLE_SECONDS,
            lingering_time=limits.round_timeout_seconds,
            max_line_size=1024,
            max_field_size=1024,
            max_headers=32,
        )

    async def start(self, url: str, credentials: Credentials) -> None:
        """Starts serving on ``url``, and sets ``address`` to the bound address.

        Raises:
            OSError: The address cannot be bound.
        """
        host, wanted = address.parse(url, 0)
        host = host or "127.0.0.1"
        try:
            listening = listen(host, wanted, backlog=max(128, self._limits.members))
        except OSError:
            raise OSError(f"{address.join(host, wanted)} is in use or is not an address of this machine") from None
        keepalive.set_timing(listening, idle=60, interval=15, probes=4)  # connections inherit these options
        listening.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES)
        self.address = f"https://{address.join(host, listening.getsockname()[1])}"
        self._accepting = Accepting(
            listening, tls.FreshContext(credentials).context, lambda: AnyVersion(self._http, AGE_SECONDS, IDLE_SECONDS)
        )

    async def stop(self, grace_seconds: float) -> None:
        await self._sessions.close(grace_seconds)
        await self._accepting.stop()
        await self._http.shutdown(grace_seconds)

    # ---- every request

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.headers.get("Content-Type", "").startswith("application/grpc"):
            return web.Response(headers=NO_GRPC)
        try:
            handler, silo, names = self._route(request)
            response = await handler(silo, request, names)
        except Refusal as refusal:
            response = web.Response(status=STATUS[refusal.code], text=f"{refusal.code}: {refusal}\n")
        except TimeoutError:
            response = web.Response(status=STATUS["DEADLINE_EXCEEDED"], text="DEADLINE_EXCEEDED: too slow\n")
        if not response.prepared:
            response.headers["Server"] = "umbel"
            connection = tls.connection_of(request.transport)
            if connection is None or time.monotonic() - connection.since > AGE_SECONDS:
                response.force_close()
        return response

    def _route(self, request: web.BaseRequest) -> tuple[Handler, str, list[str]]:
        """Returns the handler of this request, and two arguments for it: the silo, and the names in the path. Raises
        Refusal.
        """
        silo = self._member(request)
        if request.headers.get("Content-Encoding", "identity") != "identity":
            raise Refusal("COMPRESSED", "bodies must not be compressed")
        version, _, path = request.path.removeprefix("/").partition("/")
        what, *names = path.split("/")
        if what == "models" and len(names) > 2:  # a job's uid may have slashes
            names = ["/".join(names[:-1]), names[-1]]
        handler = self._handlers.get((request.method, what, len(names)))
        if version != "v1" or handler is None:
            raise Refusal("UNIMPLEMENTED", "no such method and path")
        return handler, silo, names

    def _member(self, request: web.BaseRequest) -> str:
        connection = tls.connection_of(request.transport)
        uri = connection.identity if connection else None
        names = [uri.encode("ascii", "replace")] if uri else []
        silo = identity.member_of(names, names, self._limits.trust_domain, request.headers.get(identity.DEVICE, ""))
        if silo is None:
            self._service.turned_away()
            raise Refusal("UNAUTHENTICATED", identity.UNNAMED)
        if connection and not self._limits.admits(silo, connection.getpeercert(binary_form=True)):
            raise Refusal("UNAVAILABLE", NOT_PINNED)
        return silo

    # ---- the session

    async def _begin(self, silo: str, request: web.BaseRequest, names: list[str]) -> web.StreamResponse:
        if not identity.is_random_name(names[0]):
            raise Refusal("INVALID_ARGUMENT", "a session name must be 16 to 64 random letters and digits")
        message = read(pb.ClientMessage, await _body(request))
        begun = self._sessions.begin((silo, names[0]), lambda inbound: self._service.session(silo, inbound))
        if begun is not None:
            connection = tls.connection_of(request.transport)
            if connection:
                self._service.certificate_seen(silo, connection.expires)
            begun.receive(message)
        return web.Response(status=204)

    async def _receive_message(self, silo: str, request: web.BaseRequest, names: list[str]) -> web.StreamResponse:
        message = read(pb.ClientMessage, await _body(request))
        self._sessions.find((silo, names[0])).receive(message)
        return web.Response(status=204)

    async def _send_message(self, silo: str, request: web.BaseRequest, names: list[str]) -> web.StreamResponse:
        seconds = request.query.get("wait", str(WAIT_SECONDS))
        number = names[1]
        if not (seconds.isdecimal() and number.isdecimal() and len(seconds) < 4 and len(number) < 20):
            raise Refusal("INVALID_ARGUMENT", "the message number and ?wait= must be integers")
        next_message = self._sessions.find((silo, names[0])).message(
            int(number), min(int(seconds), LONGEST_WAIT_SECONDS)
        )
        message = await next_message
        response = web.Response(status=204) if message is None else _protobuf(message)
        response.headers[WAIT] = str(min(ADVISED_WAIT_SECONDS, max(WAIT_SECONDS, self._sessions.silos // QUESTIONS)))
        return response

    async def _end(self, silo: str, request: web.BaseRequest, names: list[str]) -> web.StreamResponse:
        self._sessions.end((silo, names[0]))
        return web.Response(status=204)

    # ---- transfers

    async def _get_model(self, silo: str, request: web.BaseRequest, names: list[str]) -> web.StreamResponse:
        job, version = names
        if not (version.isdecimal() and len(version) < 20):
            raise Refusal("INVALID_ARGUMENT", "the model version must be an integer")
        wanted = pb.GetModelRequest(job_uid=job, model_version=int(version), codec=request.query.get("codec", ""))
        model = await self._service.get_model(silo, wanted)
        with self._sessions.transfer(silo):
            return await http_model.answer(request, model)

    async def _put_update(self, silo: str, request: web.BaseRequest, names: list[str]) -> web.StreamResponse:
        if request.content_length is None:
            raise Refusal("LENGTH_REQUIRED", "Content-Length is required for an update")
        incoming = Incoming(request.content_length, lambda: _pieces(request))
        announced = _announced(request)
        # This request is cancelled when the client is gone. The part of the update that has come is kept all the same.
        task = asyncio.create_task(self._take(silo, incoming, announced))
        self._uploads.add(task)
        task.add_done_callback(self._uploads.discard)
        with self._sessions.transfer(silo):
            response = _protobuf((await asyncio.shield(task)).SerializeToString())
        if announced is not None and not request.content.total_bytes:
            response.force_close()  # to keep the connection, the client would have to send the body after all
        return response

    async def _take(self, silo: str, incoming: Incoming, announced: pb.UpdateHeader | None) -> pb.Ack:
        try:
            async with asyncio.timeout(BODY_SECONDS):
                header = await incoming.header() if announced is None else announced
        except TimeoutError:
            return pb.Ack(code=pb.TRY_AGAIN)
        except (EOFError, frames.FrameError) as error:
            self._service.unreadable(silo, cut_off=isinstance(error, EOFError))
            return pb.Ack(code=pb.REJECTED, reason=pb.MALFORMED)
        header.offset = header.offset  # marks the field as set, so that a slow link is never taken for a dead one
        return await self._service.put_update(silo, header, incoming.contents(announced))

    async def _get_held(self, silo: str, request: web.BaseRequest, names: list[str]) -> web.StreamResponse:
        held = await self._service.get_held(silo, read(pb.UpdateHeader, await _body(request)))
        return _protobuf(pb.Held(offset=held).SerializeToString())

    async def _put_evaluation(self, silo: str, request: web.BaseRequest, names: list[str]) -> web.StreamResponse:
        ack = await self._service.put_evaluation(
            silo, read(pb.Evaluation, await _body(request, frames.MAX_FRAME_BYTES))
        )
        return _protobuf(ack.SerializeToString())


def _protobuf(message: bytes) -> web.Response:
    return web.Response(body=message, content_type="application/x-protobuf")


def _announced(request: web.BaseRequest) -> pb.UpdateHeader | None:
    """Returns the copy of the update's header, with which the server can answer without the body. Raises Refusal."""
    if UPDATE not in request.headers:
        return None
    try:
        return pb.UpdateHeader.FromString(base64.b64decode(request.headers[UPDATE], validate=True))
    except ValueError, DecodeError:
        raise Refusal("INVALID_ARGUMENT", f"{UPDATE} must be the base64-encoded UpdateHeader of the body") from None


async def _pieces(request: web.BaseRequest) -> AsyncIterator[bytes]:
    """Asks for the body and yields it as it arrives. Stops early if the connection ends or falls silent."""
    try:
        await _invite(request)
        while not request.content.at_eof():
            async with asyncio.timeout(http_model.STALL_SECONDS):
                piece = await request.content.readany()
            yield piece
    except OSError, web.RequestPayloadError:
        return


async def _invite(request: web.BaseRequest) -> None:
    """Tells the client to send the body, if it is waiting for permission."""
    if request.headers.get("Expect", "").lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0


async def _body(request: web.BaseRequest, most: int = frames.MAX_CONTROL_BYTES) -> bytes:
    """Reads a whole message. Raises Refusal or TimeoutError."""
    await _invite(request)
    if request.content.is_eof():  # a short one comes together with its header
        body = request.content.read_nowait()
    else:
        body = b""
        async with asyncio.timeout(BODY_SECONDS):
            async for piece in request.content.iter_any():
                body += piece
                if len(body) > most:
                    break
    if len(body) > most:
        raise Refusal("TOO_LARGE", f"a message must not exceed {most} bytes")
    return body
