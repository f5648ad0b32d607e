"""The client's side of the gRPC transport. A received model is copied straight into the caller's buffer."""

import asyncio
import contextlib
import copy
import gc
import time
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
import xxhash
from numpy.typing import NDArray

from umbel.common.shielding import shielded
from umbel.wire import address, frames, proxies, refused_passwords
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.download import Download
from umbel.wire.grpc import credentials as grpc_credentials
from umbel.wire.grpc import keepalive as grpc_keepalive
from umbel.wire.identity import DEVICE
from umbel.wire.transport import Bytes, TransportError

import grpc  # isort: skip  (after grpc_credentials, which sets a variable for it)

RETRY = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.INTERNAL,
    grpc.StatusCode.UNKNOWN,
}
OPTIONS: list[tuple[str, int | str]] = [
    ("grpc.compression_enabled_algorithms_bitset", 1),
    ("grpc.max_receive_message_length", 64 * 1024 * 1024),
    ("grpc.max_send_message_length", -1),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_retries", 0),  # the session retries, with jitter and the round's deadline in view
    ("grpc.initial_reconnect_backoff_ms", 200),
    ("grpc.max_reconnect_backoff_ms", 5_000),
]

TRANSFER_OPTIONS: list[tuple[str, int]] = [
    *grpc_keepalive.TRANSFER_OPTIONS,
    # gRPC's own estimate begins at 64 KiB on each connection and doubles with each round trip.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", frames.WINDOW_BYTES),
]
COLLECT_SECONDS = 0.1  # by then the caller has handled the error that made it close the connection
SERVICE = "umbel.v1.Federation"
CALL_SECONDS = 7.0  # twice this is well below the silence after which the server sends a PING


def translate(error: grpc.aio.AioRpcError, proxy: str = "") -> TransportError:
    """Returns the TransportError for a gRPC error. Only calls that failed with a transient code may be tried again."""
    code = error.code()
    if any(
        f"proxy returned response code {status}" in (error.details() or "") for status in refused_passwords.STATUSES
    ):
        refused_passwords.note(proxy)
    details = error.details() or "no details"
    if "Peer name" in details or "Hostname Verification" in details:
        details += "; specify the name in the server's certificate with --server-name JOB.NAMESPACE.umbel.internal"
    return TransportError(f"{code.name}: {details}", retry=code in RETRY)


class GrpcSession:
    """A client's session with the server, as one streaming gRPC call."""

    def __init__(self, call: Any, proxy: str = "") -> None:
        self._call = call
        self._proxy = proxy
        self._writing = asyncio.Lock()  # a call has one write at a time

    async def send(self, message: pb.ClientMessage) -> None:
        """Also sends the message if the caller is cancelled, since grpcio ends a call of which a write is cancelled."""
        await shielded(self._write(message))

    async def _write(self, message: pb.ClientMessage) -> None:
        try:
            async with self._writing:
                await self._call.write(message)
        except grpc.aio.AioRpcError as error:
            raise translate(error, self._proxy) from None
        except Exception:  # grpcio's InvalidStateError and UsageError: the call is over
            raise TransportError("the session has ended", retry=True) from None

    async def __aiter__(self) -> AsyncIterator[pb.ServerMessage]:
        try:
            while (message := await self._call.read()) is not grpc.aio.EOF:
                yield message
        except grpc.aio.AioRpcError as error:
            raise translate(error, self._proxy) from None

    async def close(self) -> None:
        self._call.cancel()


class GrpcConnection:
    """A `Connection` over gRPC. It has two channels, so that messages of the session do not wait behind the bytes of a
    transfer."""

    def __init__(self, url: str, credentials: Credentials, server_name: str) -> None:
        try:
            where = address.join(*address.parse(url, 8443))
        except address.AddressError as error:
            raise TransportError(str(error), retry=False) from None
        self._proxy = _proxy(where)
        control = self._channel(where, credentials, server_name, grpc_keepalive.OPTIONS)
        transfers = self._channel(where, credentials, server_name, TRANSFER_OPTIONS)
        self._control = control
        self._transfers = transfers
        self._first_frame = frames.FIRST_FRAME_BYTES  # longer only after an upload that was accepted at its first try
        self._quick = False  # that upload was quick too
        self._is_device = bool(credentials.device)
        device = ((DEVICE, credentials.device),) if credentials.device else None

        def call(method: Any, name: str, encode: Any, decode: Any) -> Any:
            return partial(method(f"/{SERVICE}/{name}", encode, decode), metadata=device)

        self._session = call(
            control.stream_stream, "Session", pb.ClientMessage.SerializeToString, pb.ServerMessage.FromString
        )
        self._get_model = call(transfers.unary_stream, "GetModel", pb.GetModelRequest.SerializeToString, None)
        self._put_update = call(transfers.stream_unary, "PutUpdate", None, pb.Ack.FromString)
        self._get_held, self._get_held_beside_transfer = (
            call(channel.unary_unary, "GetHeld", pb.UpdateHeader.SerializeToString, pb.Held.FromString)
            for channel in (control, transfers)
        )
        self._put_evaluation = call(
            control.unary_unary, "PutEvaluation", pb.Evaluation.SerializeToString, pb.Ack.FromString
        )

    def _channel(
        self, where: str, credentials: Credentials, server_name: str, more: Sequence[tuple[str, int]]
    ) -> grpc.aio.Channel:
        names = [("grpc.ssl_target_name_override", server_name), ("grpc.default_authority", server_name)]
        proxy = ("grpc.http_proxy", self._proxy) if self._proxy else ("grpc.enable_http_proxy", 0)
        return grpc.aio.secure_channel(
            where,
            grpc_credentials.channel_credentials(credentials),
            options=[*OPTIONS, *more, *names, proxy],
        )

    async def session(self) -> GrpcSession:
        # A silo's first transfer need not wait for a handshake. Most sessions of a device have no transfer.
        if not self._is_device:
            self._transfers.get_state(try_to_connect=True)
        return GrpcSession(self._session(), self._proxy)

    async def get_model(self, request: pb.GetModelRequest, into: NDArray[np.uint8]) -> bytes:
        if not request.HasField("frame_bytes"):
            request.frame_bytes = frames.longest(len(into), quick=False)
        call = self._get_model(copy.copy(request))
        began = time.monotonic()
        held = request.offset
        calling = asyncio.create_task(self._call_regularly(request.job_uid))
        download = Download(into, request.offset)
        try:
            while (frame := await call.read()) is not grpc.aio.EOF:
                download.add(frame)
                request.offset = download.received
        except grpc.aio.AioRpcError as error:
            raise translate(error, self._proxy) from None
        except frames.FrameError as error:
            request.offset = 0
            raise TransportError(f"bad model frame: {error}", retry=True) from None
        finally:
            call.cancel()
            calling.cancel()
            request.frame_bytes = frames.after_break(len(into), request.offset - held)  # in case there is another try
        request.offset = 0
        request.frame_bytes = frames.longest(len(into), quick=time.monotonic() - began < frames.QUICK_SECONDS)
        return download.verified_digest()

    async def _call_regularly(self, job_uid: str) -> None:
        """Calls the server every few seconds over the channel on which it sends a model, until cancelled.

        After some silence the server would send a PING. On a slow link that PING waits behind the model, for longer
        than the server waits for the answer.
        """
        while True:
            await asyncio.sleep(CALL_SECONDS)
            with contextlib.suppress(grpc.aio.AioRpcError):
                await self._get_held_beside_transfer(pb.UpdateHeader(job_uid=job_uid), timeout=CALL_SECONDS)

    async def put_update(self, header: pb.UpdateHeader, data: Callable[[], AsyncIterator[Bytes]]) -> pb.Ack:
        repeated = header.HasField("offset")
        first = self._first_frame
        self._first_frame = frames.FIRST_FRAME_BYTES
        longest = frames.longest(header.length, quick=self._quick)
        self._quick = False
        header.offset = await self._held(header) if repeated else 0
        began = time.monotonic()
        call = self._put_update(_upload_frames(header, data(), min(first, longest), longest))
        try:
            ack: pb.Ack = await call
            if ack.code == pb.ACCEPTED and not repeated:
                seconds = time.monotonic() - began
                self._first_frame = frames.first_length(header.length, seconds)
                self._quick = seconds < frames.QUICK_SECONDS
            return ack
        except grpc.aio.AioRpcError as error:
            raise translate(error, self._proxy) from None
        finally:
            call.cancel()

    async def _held(self, header: pb.UpdateHeader) -> int:
        """Returns the byte at which the upload of this update has to begin. Raises TransportError."""
        try:
            held: pb.Held = await self._get_held(header, timeout=60)
        except grpc.aio.AioRpcError as error:
            raise translate(error, self._proxy) from None
        return held.offset

    async def put_evaluation(self, report: pb.Evaluation) -> pb.Ack:
        try:
            ack: pb.Ack = await self._put_evaluation(report, timeout=60)
            return ack
        except grpc.aio.AioRpcError as error:
            raise translate(error, self._proxy) from None

    async def close(self) -> None:
        for channel in (self._control, self._transfers):
            await channel.close()
        if self._is_device:
            # A closed channel keeps dialing for as long as one of its calls exists. A failed call is in a reference
            # cycle with its exception, and a waiting device allocates too little to trigger a collection.
            asyncio.get_running_loop().call_later(COLLECT_SECONDS, gc.collect)


def _proxy(where: str) -> str:
    """Returns the proxy's URL, or "". gRPC itself would read the environment differently. Raises TransportError."""
    try:
        proxy = proxies.proxy_for(*address.split(where)) or ""
    except proxies.ProxyError as error:
        raise TransportError(str(error), retry=False) from None
    waiting = refused_passwords.reason_to_wait(proxy)
    if waiting:
        raise TransportError(waiting, retry=True)
    return proxy


async def _upload_frames(
    header: pb.UpdateHeader, data: AsyncIterator[Bytes], first: int, longest: int
) -> AsyncIterator[bytes]:
    """Yields the frames of an upload. The digest covers all data, including what the server already has.

    Args:
        first: The length of the first data frame.
        longest: The maximum length of every other data frame.
    """
    yield pb.UpdateFrame(header=header).SerializeToString()
    digest = xxhash.xxh3_128()
    passed = 0
    sent = 0
    clock = asyncio.get_running_loop().time
    began = clock()
    async for piece in data:
        digest.update(piece)
        view = memoryview(piece)[max(0, header.offset - passed) :]
        passed += len(piece)
        while view:
            later = min(frames.next_length(sent, clock() - began), longest)
            frame = view[: later if sent else first]
            yield frames.data_frame(frame)
            sent += len(frame)
            view = view[len(frame) :]
        await asyncio.sleep(0)  # the heartbeat must go on while much of a large update is skipped
    yield pb.UpdateFrame(commit=pb.Commit(digest=digest.digest(), padding=frames.PADDING)).SerializeToString()
