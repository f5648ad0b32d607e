"""The server's side of the gRPC transport: checks identity and frames, then calls the `Service`."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from functools import partial
from typing import Any

from google.protobuf.message import Message

from umbel.common.contracts.pinned_keys import NOT_PINNED
from umbel.wire import address, frames, identity, pki
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.grpc import credentials as grpc_credentials
from umbel.wire.grpc import keepalive as grpc_keepalive
from umbel.wire.grpc.connection import SERVICE
from umbel.wire.reading import read
from umbel.wire.transport import Bytes, Limits, Refusal, Service

import grpc  # isort: skip  (after grpc_credentials, which sets a variable for it)

HEADER_SECONDS = 5.0  # time limit for the header of an upload
Context = Any  # grpc.aio.ServicerContext: grpcio ships no types


def options(limits: Limits) -> list[tuple[str, int]]:
    """Returns gRPC's limits against faulty and hostile peers. `docs/reference/protocol.md` lists those that a client
    can notice."""
    pending = max(2 * limits.members, 64)
    return [
        ("grpc.compression_enabled_algorithms_bitset", 1),
        ("grpc.max_receive_message_length", frames.MAX_FRAME_BYTES + 64),
        ("grpc.max_send_message_length", -1),
        ("grpc.max_metadata_size", 8192),
        ("grpc.absolute_max_metadata_size", 8192),
        ("grpc.max_concurrent_streams", 16),
        ("grpc.server.max_pending_requests", pending),
        ("grpc.server.max_pending_requests_hard_limit", 2 * pending),
        ("grpc.server_handshake_timeout_ms", 5000),
        ("grpc.max_connection_age_ms", 600_000),
        ("grpc.max_connection_age_grace_ms", int(1000 * (limits.round_timeout_seconds + 60))),
        *grpc_keepalive.OPTIONS,
        ("grpc.keepalive_permit_without_calls", 1),  # the connection for transfers has no call while a client trains
        ("grpc.http2.min_ping_interval_without_data_ms", grpc_keepalive.ASK_MS // 2),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.so_reuseport", 0),
        # Limits what a waiting upload may send. Without it, gRPC's own estimate grows to 16 MiB a stream.
        ("grpc.http2.bdp_probe", 0),
        ("grpc.http2.lookahead_bytes", limits.window or frames.window(limits.members)),
    ]


class GrpcListener:
    """A gRPC server that passes the clients' calls on to a `Service`."""

    def __init__(self, service: Service, limits: Limits) -> None:
        self.address = ""
        self._service = service
        self._limits = limits
        self._server = grpc.aio.server(options=options(limits))
        self._server.add_generic_rpc_handlers((self._handlers(),))

    async def start(self, url: str, credentials: Credentials) -> None:
        """Starts serving on ``url``, and sets ``address`` to the bound address.

        Raises:
            OSError: The address cannot be bound.
        """
        host, wanted = address.parse(url, 0)
        host = host or "127.0.0.1"
        port = self._bind(address.join(host, wanted), credentials)
        if port == 0:
            raise OSError(f"{address.join(host, wanted)} is in use or is not an address of this machine")
        await self._server.start()
        self.address = f"{url.partition('://')[0]}://{address.join(host, port)}"

    def _bind(self, where: str, credentials: Credentials) -> int:
        try:
            return int(self._server.add_secure_port(where, grpc_credentials.server_credentials(credentials)))
        except RuntimeError:  # what grpcio raises for a port in use
            return 0

    async def stop(self, grace_seconds: float) -> None:
        await self._server.stop(grace_seconds)

    def _handlers(self) -> grpc.GenericRpcHandler:
        return grpc.method_handlers_generic_handler(
            SERVICE,
            {
                "Session": grpc.stream_stream_rpc_method_handler(
                    self._session, _reader(pb.ClientMessage), pb.ServerMessage.SerializeToString
                ),
                "GetModel": grpc.unary_stream_rpc_method_handler(self._get_model, _reader(pb.GetModelRequest)),
                "PutUpdate": grpc.stream_unary_rpc_method_handler(self._put_update, None, pb.Ack.SerializeToString),
                "GetHeld": grpc.unary_unary_rpc_method_handler(
                    self._get_held, _reader(pb.UpdateHeader), pb.Held.SerializeToString
                ),
                "PutEvaluation": grpc.unary_unary_rpc_method_handler(
                    self._put_evaluation, _reader(pb.Evaluation), pb.Ack.SerializeToString
                ),
            },
        )

    def identify(self, context: Context) -> str | None:
        """Returns the caller's name as `identity.member_of` does."""
        peer = context.auth_context()
        names = peer.get("x509_subject_alternative_name", ())
        uris = peer.get("peer_uri", ())
        call_metadata = dict(context.invocation_metadata() or ())
        device = str(call_metadata.get(identity.DEVICE, ""))
        return identity.member_of(list(names), list(uris), self._limits.trust_domain, device)

    async def _caller(self, context: Context) -> str:
        silo = self.identify(context)
        if silo is None:
            self._service.turned_away()
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, identity.UNNAMED)
            raise AssertionError("abort raises")
        if not all(self._limits.admits(silo, pem) for pem in context.auth_context().get("x509_pem_cert", ())):
            await context.abort(grpc.StatusCode.UNAVAILABLE, NOT_PINNED)
        return silo

    async def _session(
        self, inbound: AsyncIterator[pb.ClientMessage], context: Context
    ) -> AsyncIterator[pb.ServerMessage]:
        silo = await self._caller(context)
        for pem in context.auth_context().get("x509_pem_cert", []):
            self._service.certificate_seen(silo, pki.expiry(pem))
        async with aclosing(self._service.session(silo, inbound)) as outbound:
            async for message in outbound:
                yield message

    async def _get_model(self, request: pb.GetModelRequest, context: Context) -> AsyncIterator[bytes]:
        silo = await self._caller(context)
        try:
            model = await self._service.get_model(silo, request)
        except Refusal as refusal:
            await context.abort(grpc.StatusCode[refusal.code], str(refusal))
            return
        offset, remaining = frames.frames_for(model, request)
        header = pb.ModelHeader(model_version=model.version, length=model.length, offset=offset)
        yield pb.ModelFrame(header=header).SerializeToString()
        for frame in remaining:
            yield frame
        yield pb.ModelFrame(commit=pb.Commit(digest=model.digest)).SerializeToString()

    async def _put_update(self, inbound: AsyncIterator[bytes], context: Context) -> pb.Ack:
        silo = await self._caller(context)
        first = b""
        try:
            async with asyncio.timeout(HEADER_SECONDS):
                first = await anext(aiter(inbound), b"")
            header = frames.control(first, pb.UpdateFrame)
            if header.WhichOneof("kind") != "header":
                raise frames.FrameError("the first frame must be the header")
            return await self._service.put_update(silo, header.header, _contents(inbound))  # type: ignore[arg-type]
        except TimeoutError:
            return pb.Ack(code=pb.TRY_AGAIN)
        except frames.FrameError:
            self._service.unreadable(silo, cut_off=not first)
            return pb.Ack(code=pb.REJECTED, reason=pb.MALFORMED)
        except Refusal as refusal:
            await context.abort(grpc.StatusCode[refusal.code], str(refusal))
            raise

    async def _get_held(self, header: pb.UpdateHeader, context: Context) -> pb.Held:
        silo = await self._caller(context)
        try:
            return pb.Held(offset=await self._service.get_held(silo, header))
        except Refusal as refusal:
            await context.abort(grpc.StatusCode[refusal.code], str(refusal))
            raise

    async def _put_evaluation(self, report: pb.Evaluation, context: Context) -> pb.Ack:
        silo = await self._caller(context)
        try:
            return await self._service.put_evaluation(silo, report)
        except Refusal as refusal:
            await context.abort(grpc.StatusCode[refusal.code], str(refusal))
            raise


def _reader[Received: Message](kind: type[Received]) -> Callable[[bytes], Received]:
    """Returns a parser that never raises. If it did, grpcio would not answer the call at all."""
    return partial(read, kind)


async def _contents(inbound: AsyncIterator[bytes]) -> AsyncIterator[Bytes | pb.Commit]:
    """Yields the data of an upload and then its commit. Raises FrameError."""
    async for frame in inbound:
        data = frames.payload(frame)
        if data is not None:
            yield data
            continue
        parsed = frames.control(frame, pb.UpdateFrame)
        if parsed.WhichOneof("kind") != "commit":
            raise frames.FrameError("only data and one commit may follow the header")
        yield parsed.commit
