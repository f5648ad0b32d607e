"""The client's side of the HTTP transport. A received model is read straight into the caller's buffer."""

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager
from typing import Any
from urllib.parse import quote

import aiohttp
import numpy as np
import xxhash
from google.protobuf.message import Message
from numpy.typing import NDArray

from umbel.common.backoff import Backoff
from umbel.wire import address, proxies, tls
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.http import upload as http_upload
from umbel.wire.http.codes import ENDED, RETRY, WAIT
from umbel.wire.http.proxy_errors import without_password
from umbel.wire.identity import DEVICE
from umbel.wire.transport import Bytes, TransportError

WAIT_SECONDS = 20  # how long to wait for the next message, unless the server names another time
ANSWER_SECONDS = 10.0  # extra time after which the server counts as gone
SHORT = aiohttp.ClientTimeout(total=30.0)
DOWNLOAD = aiohttp.ClientTimeout(total=None, sock_connect=30.0, sock_read=60.0)
UPLOAD = aiohttp.ClientTimeout(total=None, sock_connect=30.0)
STALL_SECONDS = (
    120.0  # an upload that does not move for this long goes on over another connection; it may wait its turn
)
QUICK_SECONDS = 1.0  # a request for a message that fails within this time has not reached the server
QUICK_FAILURES = 3  # after so many of them in a row, the session is given up
FAREWELL_SECONDS = 2.0
GATEWAY_LOST = (502, 504)  # how an HTTP proxy says that its own connection to the server was closed
CLOSED = (aiohttp.ServerDisconnectedError, aiohttp.ClientOSError, aiohttp.ClientPayloadError, ConnectionResetError)
NO_HTTP = (
    "UNAVAILABLE: the server sent no HTTP response after the TLS handshake; if this port is for gRPC, use grpcs:// "
    "instead of https://, and otherwise check that the server trusts this client's certificate"
)

Request = AbstractAsyncContextManager[aiohttp.ClientResponse]


class Disconnected(TransportError):
    """An open connection was closed. Unlike silence or a refused connection, that says nothing about the others."""


@contextlib.contextmanager
def translated() -> Iterator[None]:
    """Turns the exceptions of a broken connection into TransportError."""
    try:
        yield
    except (aiohttp.ClientError, TimeoutError, OSError) as error:
        closed = isinstance(error, CLOSED) and not isinstance(error, aiohttp.ClientConnectorError)
        kind = Disconnected if closed else TransportError
        raise kind(f"UNAVAILABLE: {type(error).__name__}: {error}", retry=True) from None


async def _once(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Keeps aiohttp from repeating a request for a message. It would do so within the time limit of the first try."""
    with translated() if "wait" in request.url.query else contextlib.nullcontext():
        return await handler(request)


async def checked(response: aiohttp.ClientResponse) -> aiohttp.ClientResponse:
    """Returns the response. Raises TransportError with the server's text if it is a refusal."""
    if response.status < 400:
        return response
    words = (await response.content.read(500)).decode("utf-8", "replace").strip()
    raise TransportError(words or f"HTTP status {response.status}", retry=response.status in RETRY)


class HttpConnection:
    """A `Connection` over HTTPS. Requests share a pool of connections, so that messages of the session do not wait
    behind the bytes of a transfer."""

    def __init__(self, url: str, credentials: Credentials, server_name: str) -> None:
        try:
            host, port = address.parse(url, 443)
            self._proxy = proxies.proxy_for(host, port)
        except (address.AddressError, proxies.ProxyError) as error:
            raise TransportError(str(error), retry=False) from None
        self._base = f"https://{address.join(host, port)}/v1"
        self._server_name = server_name
        self._closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._http = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=tls.client_context(credentials), limit=0),
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
            middlewares=(_once, without_password),
            headers={
                "Host": server_name,
                "Accept-Encoding": "identity",
                **({DEVICE: credentials.device} if credentials.device else {}),
            },
            skip_auto_headers=("User-Agent",),
        )

    def request(
        self,
        method: str,
        path: str,
        timeout: aiohttp.ClientTimeout,
        body: Message | AsyncIterator[Bytes] | None = None,
        headers: dict[str, str] | None = None,
    ) -> Request:
        if self._closed.done():
            raise TransportError("the session has ended", retry=True)
        return self._http.request(
            method,
            f"{self._base}/{path}",
            data=body.SerializeToString() if isinstance(body, Message) else body,
            headers=headers,
            timeout=timeout,
            allow_redirects=False,
            server_hostname=self._server_name,
            proxy=self._proxy,
        )

    async def session(self) -> HttpSession:
        return HttpSession(self)

    async def _while_open[Result](self, exchange: Awaitable[Result]) -> Result:
        """Awaits ``exchange``, but stops waiting when the connection is closed.

        aiohttp itself would leave the reader of a response waiting forever.

        Raises:
            TransportError: `close` was called, or the exchange failed.
        """
        task = asyncio.ensure_future(exchange)
        either: list[asyncio.Future[Any]] = [task, self._closed]
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if not task.done() or task.cancelled():
                raise TransportError("the session has ended", retry=True)
            with translated():
                return task.result()
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def get_model(self, request: pb.GetModelRequest, into: NDArray[np.uint8]) -> bytes:
        """Fills ``into`` with the model. A download that broke off is continued at once, as long as each connection
        brings some bytes, and otherwise by the next call."""
        download = HttpDownload(into.data, request)
        path = f"models/{quote(request.job_uid, safe='')}/{request.model_version}"
        if request.codec:
            path += f"?codec={request.codec}"
        while True:
            before = request.offset
            try:
                return await self._while_open(self._download(path, download))
            except TransportError as error:
                if not error.retry or request.offset <= before:
                    raise

    async def _download(self, path: str, download: HttpDownload) -> bytes:
        async with self.request("GET", path, DOWNLOAD, headers=download.headers()) as response:
            return await download.take(await checked(response))

    async def put_update(self, header: pb.UpdateHeader, data: Callable[[], AsyncIterator[Bytes]]) -> pb.Ack:
        return await self._while_open(self._upload(header, data))

    async def _upload(self, header: pb.UpdateHeader, data: Callable[[], AsyncIterator[Bytes]]) -> pb.Ack:
        held = await self._post("held", header, pb.Held) if header.HasField("offset") else pb.Held()
        header.offset = held.offset
        headers = {"Content-Length": str(http_upload.length_of(header)), "Content-Type": "application/octet-stream"}

        async def body(stall: asyncio.Timeout) -> AsyncIterator[Bytes]:
            async for piece in http_upload.body(header, data()):
                stall.reschedule(asyncio.get_running_loop().time() + STALL_SECONDS)
                yield piece

        async with (
            asyncio.timeout(STALL_SECONDS) as stall,
            self.request("POST", "updates", UPLOAD, body(stall), headers) as response,
        ):
            return pb.Ack.FromString(await (await checked(response)).read())

    async def put_evaluation(self, report: pb.Evaluation) -> pb.Ack:
        return await self._while_open(self._post("evaluations", report, pb.Ack))

    async def _post[Answer: (pb.Ack, pb.Held)](self, path: str, message: Message, answer: type[Answer]) -> Answer:
        async with self.request("POST", path, SHORT, message) as response:
            return answer.FromString(await (await checked(response)).read())

    async def close(self) -> None:
        if not self._closed.done():
            self._closed.set_result(None)
        await self._http.close()


class HttpSession:
    """The control channel. It is opened by the first message that is sent."""

    def __init__(self, connection: HttpConnection) -> None:
        self._connection = connection
        self._path = f"sessions/{secrets.token_hex(16)}"
        self._begun = asyncio.Event()
        self._wait = WAIT_SECONDS

    async def send(self, message: pb.ClientMessage) -> None:
        """Sends a message. A heartbeat is not needed, because the requests for messages show that this side lives."""
        if message.WhichOneof("kind") == "heartbeat":
            return
        method = "POST" if self._begun.is_set() else "PUT"
        with translated():
            try:
                async with self._connection.request(method, self._path, SHORT, message) as response:
                    await checked(response)
            except (*CLOSED, aiohttp.ClientResponseError) as error:
                if self._begun.is_set() or isinstance(error, aiohttp.ClientConnectorError):
                    raise
                raise Disconnected(NO_HTTP, retry=True) from None
        self._begun.set()

    async def __aiter__(self) -> AsyncIterator[pb.ServerMessage]:
        await self._begun.wait()
        number = 1
        while True:
            status, message = await self._ask_until_answered(number)
            if status == ENDED:
                return
            if status == 200:
                number += 1
                yield pb.ServerMessage.FromString(message)

    async def _ask_until_answered(self, number: int) -> tuple[int, bytes]:
        """The session outlives a connection, such as one that a load balancer closes because it seems idle."""
        clock = asyncio.get_running_loop().time
        failures = 0
        backoff = Backoff(QUICK_SECONDS / 4, QUICK_SECONDS)
        while True:
            began = clock()
            try:
                return await self._ask(number)
            except Disconnected:
                failures = failures + 1 if clock() - began < QUICK_SECONDS else 0
                if failures >= QUICK_FAILURES:
                    raise
            await asyncio.sleep(backoff.next() if failures else 0)

    async def _ask(self, number: int) -> tuple[int, bytes]:
        """Returns the status and the body of the answer. Raises TransportError."""
        timeout = aiohttp.ClientTimeout(total=self._wait + ANSWER_SECONDS)
        with translated():
            async with self._connection.request("GET", f"{self._path}/{number}?wait={self._wait}", timeout) as response:
                if response.status == ENDED:
                    return ENDED, b""
                if response.status in GATEWAY_LOST:
                    raise Disconnected(f"UNAVAILABLE: a proxy responded with HTTP status {response.status}", retry=True)
                self._wait = int(response.headers.get(WAIT, self._wait))
                return response.status, await (await checked(response)).read()

    async def close(self) -> None:
        """Tells the server that the session has ended. Without that, the server would notice it after some seconds."""
        if self._begun.is_set():
            with contextlib.suppress(TransportError), translated():
                async with (
                    asyncio.timeout(FAREWELL_SECONDS),
                    self._connection.request("DELETE", self._path, SHORT),
                ):
                    pass


class HttpDownload:
    """A download of a model into ``target``, over as many connections as it takes.

    ``request.offset`` counts the bytes that are there. If they are those of another model, the digest is wrong, and the
    next try begins at byte 0.
    """

    def __init__(self, target: memoryview, request: pb.GetModelRequest) -> None:
        self._target = target
        self._request = request
        request.offset = max(0, min(request.offset, len(target) - 1))  # a range cannot be empty

    def headers(self) -> dict[str, str]:
        return {"Range": f"bytes={self._request.offset}-"} if self._request.offset else {}

    async def take(self, response: aiohttp.ClientResponse) -> bytes:
        """Reads the body of a response, and returns the model's digest. Raises TransportError if the model does not
        have the target's length, or the digest that the server announced."""
        received = self._request.offset if response.status == 206 else 0
        if response.content_length != len(self._target) - received:
            raise TransportError("the model's length does not match its layout", retry=False)
        digest = xxhash.xxh3_128(self._target[:received])
        async for piece in response.content.iter_any():
            self._target[received : received + len(piece)] = piece
            digest.update(piece)
            received = received + len(piece)
            self._request.offset = received
        self._request.offset = 0
        if response.headers.get("ETag") != f'"{digest.hexdigest()}"':
            raise TransportError("the downloaded model is corrupt", retry=True)
        return digest.digest()
