"""A server of the protocol over HTTP, for requests that a test writes by hand."""

from collections.abc import AsyncIterator

from umbel.conformance.played_server import PlayedServer
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Bytes

NAME = "job.default.umbel.internal"


class Server(PlayedServer):
    """A server whose round has closed."""

    async def put_update(self, silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> pb.Ack:
        return pb.Ack(code=pb.ROUND_CLOSED)
