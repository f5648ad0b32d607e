"""The interface between federated learning and the network.

Silos sit behind different networks: some can use gRPC, others only HTTPS through a proxy. So the server and the client
use only the protocols of this module, and the scheme of a URL selects the transport that implements them. A transport
carries the four exchanges of ``umbel.proto``: the session, the model, the update and the evaluation. Control messages
are protobuf messages; models and updates are raw bytes.

Every transport promises:

- The client opens every connection, so a silo needs no open port.
- The name that `Service` gets is the one that the caller's certificate proves. A device of a pool adds its own name.
- `Connection.get_model` returns only after it has checked the model's length and digest.
- A failed exchange raises `TransportError`, which says whether a retry may succeed.

To add a transport, implement `Transport` and register it in the entry-point group ``umbel.transports``, with the scheme
as its name. Nothing else has to change.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from umbel.errors import UmbelError
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials

Bytes = bytes | bytearray | memoryview


class TransportError(UmbelError):
    """An exchange failed. ``retry`` is true if the same call may succeed later (network, overload, restart)."""

    def __init__(self, message: str, *, retry: bool) -> None:
        super().__init__(message)
        self.retry = retry


class Refusal(UmbelError):
    """Raised by a service that refuses a call. ``code`` is one of gRPC's names: PERMISSION_DENIED, NOT_FOUND,
    FAILED_PRECONDITION, INVALID_ARGUMENT, UNAVAILABLE."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


@dataclass(frozen=True, slots=True)
class Broadcast:
    """A model that is serialized once for all members: encoded data frames (`frames.payload` returns their data) and
    the XXH3-128 digest of all data."""

    version: int
    length: int
    frames: Sequence[bytes]
    digest: bytes
    sha256: bytes = b""  # only under secure aggregation


class Service(Protocol):
    """The server's functions, which every transport calls. ``silo`` is the name that the caller's certificate
    proves."""

    def session(self, silo: str, inbound: AsyncIterator[pb.ClientMessage]) -> AsyncGenerator[pb.ServerMessage]:
        """Yields the messages to send. ``inbound`` ends when the client has disconnected."""
        ...

    async def get_model(self, silo: str, request: pb.GetModelRequest) -> Broadcast:
        """Returns the requested model. Raises Refusal."""
        ...

    async def put_update(self, silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> pb.Ack:
        """Receives an update. ``frames`` yields data and then one Commit, or ends without it if the upload broke off.
        Raises Refusal."""
        ...

    async def get_held(self, silo: str, header: pb.UpdateHeader) -> int:
        """Returns how many bytes of this update the server has from an upload that broke off. The next upload begins
        there, with this number as ``header.offset``. Raises Refusal."""
        ...

    async def put_evaluation(self, silo: str, report: pb.Evaluation) -> pb.Ack:
        """Receives the result of an evaluation. Raises Refusal."""
        ...

    def certificate_seen(self, silo: str, expires: float) -> None:
        """Notes when the certificate of a new session expires (Unix time)."""
        ...

    def unreadable(self, silo: str, *, cut_off: bool = False) -> None:
        """Records that an upload was refused for not beginning with a header. The silo's part in the attempt is over.

        Args:
            cut_off: Whether no byte arrived. The connection may then have broken, and the silo may send its update
                again.
        """
        ...

    def turned_away(self) -> None:
        """Counts a caller that was refused because its certificate names no silo."""
        ...


class Listener(Protocol):
    """The server's side of a transport, which accepts connections."""

    address: str  # for clients to connect to, with the port that was bound

    async def stop(self, grace_seconds: float) -> None: ...


class Session(Protocol):
    """The control channel, at the client."""

    async def send(self, message: pb.ClientMessage) -> None:
        """Sends a message. Raises TransportError if the channel is broken."""
        ...

    def __aiter__(self) -> AsyncIterator[pb.ServerMessage]:
        """Yields the server's messages. Ends when the server ends the session, and raises TransportError if it
        breaks."""
        ...

    async def close(self) -> None: ...


class Connection(Protocol):
    """A client's connection to one server."""

    async def session(self) -> Session: ...

    async def get_model(self, request: pb.GetModelRequest, into: NDArray[np.uint8]) -> bytes:
        """Fills ``into``, which has exactly the model's length, and returns the verified 16-byte digest. Raises
        TransportError, also if length or digest are wrong.

        If a download breaks off, a transport may store the number of received bytes in ``request.offset``. A call with
        that offset and the same content of ``into`` continues the download. Keep the request for the next model too,
        since a transport may note in ``frame_bytes`` how the link did.
        """
        ...

    async def put_update(self, header: pb.UpdateHeader, data: Callable[[], AsyncIterator[Bytes]]) -> pb.Ack:
        """Sends the header, the data and the commit. Each call of ``data`` yields all data from the start. Raises
        TransportError.

        A second call with the same header may continue an upload that broke off. It stores in ``header.offset`` where
        it began.
        """
        ...

    async def put_evaluation(self, report: pb.Evaluation) -> pb.Ack: ...

    async def close(self) -> None: ...


class Transport(Protocol):
    """Both sides of the network for one URL scheme."""

    def listen(
        self, url: str, service: Service, credentials: Credentials | None, limits: Limits
    ) -> Awaitable[Listener]:
        """Starts to listen. Raises OSError if the address cannot be bound."""
        ...

    def connect(self, url: str, credentials: Credentials | None, server_name: str) -> Awaitable[Connection]:
        """Prepares a connection. ``server_name`` is the one DNS name that the server's certificate must have, whatever
        the host in ``url`` is."""
        ...


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits with which a listener protects itself against faulty and hostile peers."""

    members: int
    trust_domain: str
    round_timeout_seconds: float
    # Asked at every call with the member's name and its certificate (PEM or DER). False: refuse it as UNAVAILABLE.
    admits: Callable[[str, bytes], bool] = lambda member, certificate: True
    window: int = 0  # the bytes that may be on their way from one member; 0 for the transport's default
