"""An extra transport, for the benchmark only: ``grpc://``, plain text and no identities.

For comparison with systems that were measured without TLS. A caller is identified by its user agent. The transport is
not part of the package: it is found by the entry point beside this file, when this folder is on the import path.
"""

import os
import urllib.parse
from collections.abc import Sequence

import grpc

from umbel.wire.credentials import Credentials
from umbel.wire.grpc.connection import OPTIONS, GrpcConnection
from umbel.wire.grpc.listener import Context, GrpcListener
from umbel.wire.transport import Limits, Service


class PlainListener(GrpcListener):
    def _bind(self, where: str, credentials: Credentials) -> int:
        return int(self._server.add_insecure_port(where))

    def identify(self, context: Context) -> str | None:
        metadata = dict(context.invocation_metadata() or ())
        return str(metadata["user-agent"]).split(" ")[0]


class PlainConnection(GrpcConnection):
    def _channel(
        self, where: str, credentials: Credentials, server_name: str, more: Sequence[tuple[str, int]]
    ) -> grpc.aio.Channel:
        agent = ("grpc.primary_user_agent", os.environ["UMBEL_BENCHMARK_SILO"])
        return grpc.aio.insecure_channel(where, options=[*OPTIONS, *more, agent])


class PlainTransport:
    async def listen(
        self, url: str, service: Service, credentials: Credentials | None, limits: Limits
    ) -> PlainListener:
        assert credentials is not None
        listener = PlainListener(service, limits)
        await listener.start(url, credentials)
        return listener

    async def connect(self, url: str, credentials: Credentials | None, server_name: str) -> PlainConnection:
        assert credentials is not None
        assert urllib.parse.urlsplit(url).hostname == "127.0.0.1", "plain text stays on this machine"
        return PlainConnection(url, credentials, server_name)
