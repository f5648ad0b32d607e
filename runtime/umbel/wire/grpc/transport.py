"""``grpcs://``: the default transport, gRPC over TLS 1.3 with certificates on both sides."""

from umbel.wire.credentials import Credentials
from umbel.wire.grpc.connection import GrpcConnection
from umbel.wire.transport import Limits, Listener, Service, TransportError


class GrpcTransport:
    """The transport for ``grpcs://`` URLs."""

    async def listen(self, url: str, service: Service, credentials: Credentials | None, limits: Limits) -> Listener:
        from umbel.wire.grpc.listener import GrpcListener  # imports cryptography, which clients do not need

        if credentials is None:
            raise ValueError("grpcs:// needs a certificate, a key and a trust bundle")
        listener = GrpcListener(service, limits)
        await listener.start(url, credentials)
        return listener

    async def connect(self, url: str, credentials: Credentials | None, server_name: str) -> GrpcConnection:
        if credentials is None:
            words = "needs a certificate; set --tls to a folder with tls.crt, tls.key and ca.crt"
            raise TransportError(f"{url}: {words}", retry=False)
        return GrpcConnection(url, credentials, server_name)
