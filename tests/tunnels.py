"""A hospital's proxy: it allows one host name, wants a password, inspects TLS, and may cut connections."""

import asyncio
import base64
import contextlib
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

from wire.lines import until_one_ends

from umbel.wire import pki

HOST = "hub.example.org"
ACCOUNT = "silo:s3cret"


def server_context(authority: pki.Authority, host: str, folder: Path) -> ssl.SSLContext:
    files = authority.issue(folder, "spiffe://example.org/outer", [host])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "tls.crt", files.key)
    return context


class InspectingProxy:
    """Leads `HOST`:443 to a port of this machine. ``trusted``: PEM of the CAs that it trusts there; None if that port
    has no TLS, as behind an ingress.

    ``seen``: what callers have sent, after the outer TLS. ``edit`` changes that. ``cut_after``: it cuts each connection
    that has carried this many bytes. ``cuts``: how often it has. ``wrong_password``: its status for that.
    """

    def __init__(self, folder: Path, port: int, trusted: str | None = None) -> None:
        self.ca_file = folder / "proxy-ca/ca.crt"
        self._context = server_context(pki.Authority.create(folder / "proxy-ca"), HOST, folder / "proxy")
        self._onward = None if trusted is None else ssl.create_default_context(cadata=trusted)
        self.port, self.address = port, ""
        self.seen = bytearray()
        self.edit: Callable[[bytes], bytes] = lambda data: data
        self.cut_after, self.cuts = float("inf"), 0
        self.wrong_password = 407
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def environment(self) -> dict[str, str]:
        proxy = f"http://{ACCOUNT}@{self.address}"
        return {"https_proxy": proxy, "grpc_proxy": "", "no_proxy": "-", "SSL_CERT_FILE": str(self.ca_file)}

    @contextlib.asynccontextmanager
    async def serving(self, at: socket.socket | None = None) -> AsyncIterator[InspectingProxy]:
        listening = await asyncio.start_server(self._accept, sock=at or socket.create_server(("127.0.0.1", 0)))
        self.address = "{}:{}".format(*listening.sockets[0].getsockname())
        try:
            yield self
        finally:
            listening.close()
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    @contextlib.contextmanager
    def in_a_thread(self, at: socket.socket | None = None) -> Iterator[InspectingProxy]:
        began, over = threading.Event(), threading.Event()

        async def serve() -> None:
            async with self.serving(at):
                began.set()
                await asyncio.to_thread(over.wait)

        thread = threading.Thread(target=lambda: asyncio.run(serve()))
        thread.start()
        began.wait()
        try:
            yield self
        finally:
            over.set()
            thread.join()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._tasks.add(asyncio.create_task(self._serve(reader, writer)))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError, EOFError):
            stack.callback(writer.close)  # of the TLS layer, after the socket below it has been aborted
            stack.callback(writer.transport.abort)
            head = await reader.readuntil(b"\r\n\r\n")
            status = 200 if head.startswith(f"CONNECT {HOST}:443 ".encode()) else 403
            status = status if base64.b64encode(ACCOUNT.encode()) in head else self.wrong_password
            writer.write(f"HTTP/1.1 {status} Said\r\n\r\n".encode())
            if status == 200:
                await writer.start_tls(self._context)
                there, back = await asyncio.open_connection("127.0.0.1", self.port)
                stack.callback(back.close)
                stack.callback(back.transport.abort)
                if self._onward is not None:
                    await back.start_tls(self._onward, server_hostname=HOST)
                await self._both(reader, writer, there, back)

    async def _both(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        there: asyncio.StreamReader,
        back: asyncio.StreamWriter,
    ) -> None:
        carried = 0

        async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            nonlocal carried
            while data := await source.read(1 << 16):
                if (carried := carried + len(data)) > self.cut_after:
                    self.cuts += 1
                    return
                if source is reader:
                    self.seen += (data := self.edit(data))
                sink.write(data)
                await sink.drain()

        await until_one_ends(copy(reader, back), copy(there, writer))
