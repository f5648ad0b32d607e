"""Listeners for both transports that can also interrupt a download and see where one begins. A service can do
neither.
"""

import asyncio
from collections.abc import AsyncIterator

import grpc
from aiohttp import web

from umbel.conformance.played_server import PlayedServer
from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.grpc.listener import Context, GrpcListener
from umbel.wire.http.listener import HttpListener
from umbel.wire.transport import Limits, Listener

READ_SECONDS = 0.2  # some libraries drop the bytes that arrive together with the end of their connection


class _Grpc(GrpcListener):
    """A gRPC listener that can interrupt a download."""

    _service: PlayedServer

    async def _get_model(self, request: pb.GetModelRequest, context: Context) -> AsyncIterator[bytes]:
        cut = self._service.cuts_download
        self._service.continued |= request.offset > 0
        async for frame in super()._get_model(request, context):
            yield frame
            if cut and frames.payload(frame) is not None:
                await context.abort(grpc.StatusCode.UNAVAILABLE, "this check breaks the download off")


class _Http(HttpListener):
    """An HTTP listener that can interrupt a download."""

    _service: PlayedServer

    async def _get_model(self, silo: str, request: web.BaseRequest, names: list[str]) -> web.StreamResponse:
        cut = self._service.cuts_download
        response = await super()._get_model(silo, request, names)
        self._service.continued |= response.status == 206 and bool(request.http_range.start)
        if cut:
            await asyncio.sleep(READ_SECONDS)
            if request.transport is not None:
                request.transport.abort()
        return response


async def listen(scheme: str, server: PlayedServer, credentials: Credentials, limits: Limits) -> Listener:
    """Listen on a free port of loopback."""
    listener = _Http(server, limits) if scheme == "https" else _Grpc(server, limits)
    await listener.start(f"{scheme}://127.0.0.1:0", credentials)
    return listener
