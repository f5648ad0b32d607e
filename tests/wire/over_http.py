"""An HTTP replacement for grpc.aio's channel in `speaking.Member`. Each call is a request on its own connection.

A refusal is raised as grpc.aio.AioRpcError with the code that the status stands for, so that one test holds for both.
"""

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator, Callable, Generator, Sequence
from typing import Any

from umbel.wire import frames, tls
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.http import upload as http_upload
from umbel.wire.http.codes import ENDED, STATUS

from .deployment import PATIENCE, SERVER_NAME

import grpc  # isort: skip  (after speaking: the environment comes first)

CODES = {status: code for code, status in STATUS.items()} | {413: "RESOURCE_EXHAUSTED"}
PATHS = {"PutEvaluation": "/v1/evaluations", "GetHeld": "/v1/held"}


def refusal(status: int, words: str) -> grpc.aio.AioRpcError:
    code = grpc.StatusCode[CODES[status]]
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details=words)


class Exchange:
    """One request, whose body may still grow, and its answer."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def send(self, data: bytes | memoryview) -> None:
        self._writer.write(data)
        await self._writer.drain()

    async def answer(self) -> tuple[int, dict[str, str], bytes]:
        """Returns status, headers in lower case, and body. Raises AioRpcError if the connection broke."""
        try:
            async with asyncio.timeout(PATIENCE):
                head = await self._reader.readuntil(b"\r\n\r\n")
                status, *lines = head.decode("latin-1").strip().split("\r\n")
                headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
                body = await self._reader.readexactly(int(headers.get("content-length", "0")))
        except (OSError, EOFError) as error:
            raise refusal(503, repr(error)) from None
        finally:
            await self.close()
        return int(status.split()[1]), headers, body

    async def close(self) -> None:
        self._writer.close()
        with contextlib.suppress(OSError):
            # A cancelled caller must not cancel the future that others also await.
            await asyncio.shield(asyncio.ensure_future(self._writer.wait_closed()))


class HttpChannel:
    """The part of grpc.aio.Channel that `speaking.Member` uses, over HTTP."""

    def __init__(self, address: str, credentials: Credentials) -> None:
        self._host, _, self._port = address.rpartition(":")
        self._context = tls.client_context(credentials)
        self.leaving: list[asyncio.Task[Any]] = []
        self._begun: list[Exchange] = []

    async def begin(self, method: str, path: str, length: int | None, *headers: str) -> Exchange:
        """Sends the head of a request. ``length`` is that of its body; None leaves it out."""
        try:
            reader, writer = await asyncio.open_connection(
                self._host, int(self._port), ssl=self._context, server_hostname=SERVER_NAME
            )
        except OSError as error:
            raise refusal(503, repr(error)) from None
        told = [] if length is None else [f"Content-Length: {length}"]
        lines = [f"{method} {path} HTTP/1.1", f"Host: {SERVER_NAME}", "Connection: close", *told, *headers, "", ""]
        exchange = Exchange(reader, writer)
        self._begun.append(exchange)
        await exchange.send("\r\n".join(lines).encode())
        return exchange

    async def ask(self, method: str, path: str, body: bytes = b"", *headers: str) -> tuple[int, dict[str, str], bytes]:
        exchange = await self.begin(method, path, len(body), *headers)
        with contextlib.suppress(OSError):  # the server has answered already
            await exchange.send(body)
        return await exchange.answer()

    async def want(self, method: str, path: str, body: bytes = b"", *headers: str) -> bytes:
        """Returns the answer's body. Raises AioRpcError for a refusal."""
        status, _, answer = await self.ask(method, path, body, *headers)
        if status >= 400:
            raise refusal(status, answer.decode())
        return answer

    async def close(self) -> None:
        await asyncio.gather(*self.leaving, return_exceptions=True)
        for exchange in self._begun:
            await exchange.close()

    def stream_stream(self, _: str) -> Callable[[], Session]:
        return lambda: Session(self)

    def unary_stream(self, _: str) -> Callable[..., AsyncIterator[bytes]]:
        return self._model

    async def _model(self, request: bytes, **_: float) -> AsyncIterator[bytes]:
        asked = pb.GetModelRequest.FromString(request)
        path = f"/v1/models/{asked.job_uid}/{asked.model_version}"
        status, headers, data = await self.ask("GET", path)
        if status >= 400:
            raise refusal(status, data.decode())
        header = pb.ModelHeader(model_version=asked.model_version, length=int(headers["content-length"]))
        yield pb.ModelFrame(header=header).SerializeToString()
        yield frames.data_frame(data)
        digest = bytes.fromhex(headers["etag"].strip('"'))
        yield pb.ModelFrame(commit=pb.Commit(digest=digest)).SerializeToString()

    def unary_unary(self, name: str) -> Callable[..., Any]:
        path = PATHS.get(name.rpartition("/")[2], "/v1/everything")
        return lambda message, **_: self.want("POST", path, message)

    def stream_unary(self, _: str) -> Callable[..., Upload]:
        return lambda sent=None, **_: Upload(self, sent)


class Session:
    """A stream of messages in both directions. Like every client, it always has a request for the next message open."""

    def __init__(self, channel: HttpChannel) -> None:
        self._channel = channel
        self._path = f"/v1/sessions/{secrets.token_hex(16)}"
        self._heard: asyncio.Queue[Any] = asyncio.Queue()
        self._asking: asyncio.Task[None] | None = None

    async def write(self, message: bytes) -> None:
        await self._channel.want("PUT" if self._asking is None else "POST", self._path, message)
        self._asking = self._asking or asyncio.create_task(self._ask())

    async def _ask(self) -> None:
        number = 1
        while True:
            try:
                status, _, message = await self._channel.ask("GET", f"{self._path}/{number}?wait=20")
            except grpc.aio.AioRpcError as error:
                return self._heard.put_nowait(error)
            if status >= 400:
                return self._heard.put_nowait(grpc.aio.EOF if status == ENDED else refusal(status, message.decode()))
            if status == 200:
                number += 1
                self._heard.put_nowait(message)

    async def read(self) -> Any:
        heard = await self._heard.get()
        if isinstance(heard, Exception):
            raise heard
        return heard

    def cancel(self) -> None:
        if self._asking is not None:
            self._asking.cancel()
            self._channel.leaving += [self._asking, asyncio.create_task(self._channel.ask("DELETE", self._path))]


class Upload:
    """Sends gRPC's frames as one body. Its length is theirs if all are given at once, or else the one that the header
    names."""

    def __init__(self, channel: HttpChannel, sent: AsyncIterator[bytes] | None) -> None:
        self._channel = channel
        self._sent = sent
        self._exchange: Exchange | None = None

    async def write(self, frame: bytes) -> None:
        if self._exchange is None:
            header = pb.UpdateFrame.FromString(frame).header
            self._exchange = await self._channel.begin("POST", "/v1/updates", http_upload.length_of(header))
        await self._exchange.send(translated([frame]))

    async def done_writing(self) -> None:
        pass

    def __await__(self) -> Generator[Any, None, bytes]:
        return self._answer().__await__()

    async def _answer(self) -> bytes:
        if self._exchange is not None:
            _, _, ack = await self._exchange.answer()
            return ack
        assert self._sent is not None
        given = [frame async for frame in self._sent]
        if given and pb.UpdateFrame.FromString(given[-1]).WhichOneof("kind") == "commit":
            return await self._channel.want("POST", "/v1/updates", translated(given))
        for frame in given:
            await self.write(frame)
        if self._exchange is not None:
            await self._exchange.close()
        return pb.Ack(code=pb.TRY_AGAIN).SerializeToString()  # how a client treats a broken connection


def translated(sent: Sequence[bytes]) -> bytes:
    """Returns the part of an HTTP body that corresponds to these frames."""
    out = []
    for frame in sent:
        parsed = pb.UpdateFrame.FromString(frame)
        match parsed.WhichOneof("kind"):
            case "header":
                out.append(http_upload.encoded(parsed.header))
            case "data":
                out.append(parsed.data)
            case "commit":
                out.append(parsed.commit.digest.ljust(http_upload.DIGEST_BYTES, b"\0") + frames.PADDING)
    return b"".join(out)
