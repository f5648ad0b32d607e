"""``https://``: HTTP/1.1 over TLS 1.3 with certificates on both sides, for clients and networks that do not support
gRPC."""

from umbel.wire.credentials import Credentials
from umbel.wire.http.connection import HttpConnection
from umbel.wire.http.listener import HttpListener
from umbel.wire.transport import Limits, Service, TransportError


class HttpTransport:
    """The transport for ``https://`` URLs."""

    async def listen(self, url: str, service: Service, credentials: Credentials | None, limits: Limits) -> HttpListener:
        if credentials is None:
            raise ValueError("https:// needs a certificate, a key and a trust bundle")
        listener = HttpListener(service, limits)
        await listener.start(url, credentials)
        return listener

    async def connect(self, url: str, credentials: Credentials | None, server_name: str) -> HttpConnection:
        if credentials is None:
            words = "needs a certificate; set --tls to a folder with tls.crt, tls.key and ca.crt"
            raise TransportError(f"{url}: {words}", retry=False)
        return HttpConnection(url, credentials, server_name)
