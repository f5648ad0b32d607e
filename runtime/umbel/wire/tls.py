"""Makes the TLS contexts of HTTP servers and their clients: TLS 1.3 only, with certificates on both sides. A server
reads its files again when they change."""

import asyncio
import contextlib
import socket
import ssl
import tempfile
import threading
import time
from asyncio import sslproto
from functools import lru_cache
from typing import Any

from umbel.common.files import stamp
from umbel.wire import pki
from umbel.wire.credentials import Credentials

READ_BYTES = 16 * 1024  # the most that one TLS record has
KNOWN_CERTIFICATES = 1000


class SharedBuffer:
    """The buffer into which all connections that a thread has accepted receive.

    asyncio has one of 256 KiB for each connection, which would be 2.5 GiB for 10,000 idle ones. Sharing is safe because
    asyncio decrypts what it has received before it reads from another socket.
    """

    def __init__(self) -> None:
        self._of = threading.local()

    def __get__(self, connection: object, kind: type) -> memoryview:
        try:
            return self._of.view  # type: ignore[no-any-return]
        except AttributeError:
            self._of.view = memoryview(bytearray(256 * 1024))
            return self._of.view  # type: ignore[no-any-return]

    def __set__(self, connection: object, value: object) -> None:
        """asyncio sets the attribute for each new connection."""


class _LeanProtocol(sslproto.SSLProtocol):
    """A variant of asyncio's TLS protocol whose connections share a read buffer."""

    max_size = READ_BYTES
    _ssl_buffer = SharedBuffer()
    _ssl_buffer_view = _ssl_buffer


async def accept(
    connection: socket.socket, context: ssl.SSLContext, protocol: asyncio.Protocol, seconds: float
) -> None:
    """Accepts a TLS connection like asyncio's `connect_accepted_socket`, but with the shared buffer.

    Args:
        seconds: The timeout for the handshake.

    Raises:
        OSError: The handshake failed or timed out.
    """
    loop = asyncio.get_running_loop()
    done: asyncio.Future[None] = loop.create_future()
    options: dict[str, Any] = {"server_side": True, "ssl_handshake_timeout": seconds}
    try:
        transport, _ = await loop.connect_accepted_socket(
            lambda: _LeanProtocol(loop, protocol, context, done, **options), connection
        )
        try:
            await done
        except BaseException:
            transport.close()
            raise
    finally:
        done.cancel()


class ServerConnection(ssl.SSLObject):
    """The server's TLS state for one connection.

    All devices of a pool present the same certificate, so its content is stored once and not per connection.

    Attributes:
        since: When the handshake ended, in `time.monotonic` seconds.
        identity: The URI in the caller's certificate, or None unless the URI is the certificate's only name.
    """

    since = 0.0
    identity: str | None = None
    _known: dict[bytes, Any] = {}  # noqa: RUF012 - shared on purpose

    def do_handshake(self) -> None:
        super().do_handshake()
        self.since = time.monotonic()
        names = self.getpeercert().get("subjectAltName", ())
        self.identity = names[0][1] if len(names) == 1 and names[0][0] == "URI" else None

    def getpeercert(self, binary_form: bool = False) -> Any:
        encoded = super().getpeercert(binary_form=True)
        if binary_form or encoded is None:
            return encoded
        if encoded not in self._known:
            if len(self._known) >= KNOWN_CERTIFICATES:
                self._known.clear()
            self._known[encoded] = super().getpeercert()
        return self._known[encoded]

    @property
    def expires(self) -> float:
        """When the caller's certificate ends, in Unix time."""
        return _seconds(self.getpeercert()["notAfter"])

    def cipher(self) -> tuple[str, str, int] | None:
        return _same(super().cipher())


_seconds = lru_cache(ssl.cert_time_to_seconds)


@lru_cache
def _same(cipher: tuple[str, str, int] | None) -> tuple[str, str, int] | None:
    """Returns an equal tuple, which all connections share."""
    return cipher


class FreshContext:
    """A server's TLS context that follows its files.

    ``context`` is the one to listen with. Each handshake checks whether the files have changed, and uses their current
    content: a renewed certificate, or another trust bundle. While files are being renewed, the old ones stay in use.
    """

    def __init__(self, files: Credentials) -> None:
        """Creates the server's TLS context from the files.

        Raises:
            OSError: The files cannot be used. This includes ssl.SSLError.
        """
        self._files = files
        self._stamps = self._read_stamps()
        self.context = _context(files)
        self._newest = self.context
        self.context.sni_callback = self._choose

    def _read_stamps(self) -> tuple[object, ...]:
        return tuple(map(stamp, (self._files.certificate, self._files.key, self._files.authorities)))

    def _choose(self, handshake: ssl.SSLObject, name: str | None, listening: ssl.SSLContext) -> None:
        """Called by OpenSSL for every handshake, with or without a server name in it."""
        with contextlib.suppress(OSError):
            stamps = self._read_stamps()
            if stamps != self._stamps:
                self._newest = _context(self._files)
                self._stamps = stamps
        if self._newest is not listening:
            handshake.context = self._newest


def _context(files: Credentials) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.sslobject_class = ServerConnection
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    context.set_alpn_protocols(["http/1.1", "h2"])  # the first is preferred
    context.num_tickets = 0  # a resumed session would not be checked for its certificate
    with tempfile.NamedTemporaryFile() as chain:  # ssl reads certificates from files only
        chain.write(pki.with_issuer(files.certificate.read_bytes(), files.authorities.read_bytes()))
        chain.flush()
        context.load_cert_chain(chain.name, files.key)
    context.load_verify_locations(files.authorities)
    return context


def client_context(files: Credentials) -> ssl.SSLContext:
    """Creates a client's TLS 1.3 context from the files.

    Raises:
        OSError: The files cannot be used. This includes ssl.SSLError.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_cert_chain(files.certificate, files.key)
    context.load_verify_locations(files.authorities)
    return context


def connection_of(transport: asyncio.BaseTransport | None) -> ServerConnection | None:
    """Returns the TLS of a server's connection, or None if that is closed."""
    return transport.get_extra_info("ssl_object") if transport else None
