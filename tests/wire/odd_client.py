"""A small client that does one thing wrong, which its first argument names. With "nothing" all is right, as long as it
need not listen while it sends. Given the name of a refusal, an answer or a status, it does the opposite of what that
asks.

python odd_client.py WRONG URL NAME TLS_FOLDER
"""

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import numpy as np

from umbel.wire import download
from umbel.wire import umbel_pb2 as pb
from umbel.wire.credentials import Credentials
from umbel.wire.grpc import connection as grpc_connection
from umbel.wire.registry import transport_for
from umbel.wire.transport import TransportError

WRONG, URL, NAME = sys.argv[1:4]
TLS = Path(sys.argv[4])
DEVICE = "" if WRONG == "nameless" else "a1b2c3d4e5f60718"


class Digest:
    """A stand-in for the hash, whose digest is always zero."""

    def update(self, data: object) -> None:
        pass

    def digest(self) -> bytes:
        return bytes(16)


class Client:
    def __init__(self) -> None:
        self.tries = 0
        self.pause = 0.0

    async def live(self) -> None:
        credentials = Credentials(TLS / "tls.crt", TLS / "tls.key", TLS / "ca.crt", device=DEVICE)
        name = "other.umbel.internal" if WRONG == "trust" else NAME
        self.connection = await transport_for(URL).connect(URL, credentials, name)
        while True:
            try:
                if await self.take_part() and WRONG != "refusal":
                    return
            except TransportError as error:
                if not error.retry:
                    raise
            if WRONG == "reconnect":
                return
            await asyncio.sleep(0 if WRONG == "haste" else max(0.2, self.pause))

    async def take_part(self) -> bool:
        """Returns whether the job is over for this client."""
        session = await self.connection.session()
        features = ["counts-participations"] if WRONG in ("uncounted", "forgets", "unbounded", "recount") else []
        hello = pb.Hello(protocol_versions=[9 if WRONG == "version" else 1], features=features)
        await session.send(pb.ClientMessage(hello=hello))
        async for message in session:
            kind = message.WhichOneof("kind")
            if kind == "welcome":
                self.welcome = message.welcome
                left = {"forgets": 2, "recount": 2, "unbounded": 1 if (TLS / "trained").exists() else 2}.get(WRONG, 0)
                declare = pb.Declare(num_examples=0 if WRONG == "examples" else 5, participations_left=left)
                await session.send(pb.ClientMessage(declare=declare))
            elif kind == "task":
                (TLS / "trained").touch()
                if WRONG == "declares":  # the protocol allows this
                    await session.send(pb.ClientMessage(declare=pb.Declare(num_examples=7)))
                    await asyncio.sleep(0.2)
                await self.work(message.task)
            elif kind is None and WRONG == "later":
                await asyncio.sleep(60)
            elif kind == "refused":
                self.pause = message.refused.seconds
                return message.refused.permanent != (pb.RefusalReason.Name(message.refused.reason) == WRONG)
            elif kind == "finished" and not message.finished.has_model:
                return WRONG != "failure"
            elif kind == "finished":
                if WRONG != "stored":
                    await session.send(pb.ClientMessage(stored=pb.Stored()))
                await asyncio.sleep(0.5)
                return True
        return False

    async def fetch(self, task: pb.Task) -> bool:
        """Returns whether there is a model to train."""
        self.model = np.zeros(sum(_bytes(t) for t in self.welcome.model_layout.tensors), np.uint8)
        while WRONG != "fetch":
            request = pb.GetModelRequest(job_uid=self.welcome.job_uid, model_version=task.model_version)
            try:
                await self.connection.get_model(request, self.model)
                break
            except TransportError as error:
                if WRONG == "missing":
                    raise
                if WRONG == "half" or not error.retry:
                    return error.retry
        return True

    async def work(self, task: pb.Task) -> None:
        if not await self.fetch(task):
            return
        size = self.welcome.max_upload_bytes
        header = pb.UpdateHeader(job_uid=self.welcome.job_uid, epoch=task.epoch, round=task.round, attempt=task.attempt)
        header.length, header.steps_done, header.steps_planned = size, 2 if WRONG == "steps" else 1, 1
        if WRONG == "mu":
            header.steps_done = header.steps_planned = 2
        if WRONG == "token":
            header.epoch = 1
        async with asyncio.timeout(task.seconds_left if WRONG == "deadline" else None):
            await self.deliver(header)

    async def deliver(self, header: pb.UpdateHeader) -> None:
        while True:
            self.tries += 1
            if WRONG == "anew":  # the protocol allows this
                header.ClearField("offset")
            try:
                ack = await self.connection.put_update(header, lambda: self.update(header.length))
                if pb.AckCode.Name(ack.code) not in ("TRY_AGAIN", WRONG):
                    return
            except TransportError as error:
                if error.retry == str(error).startswith(WRONG) or WRONG == "twice":
                    return
                await asyncio.sleep(0.1)
            if WRONG == "repetition":
                return

    async def update(self, size: int) -> AsyncIterator[bytes]:
        value = {"zero": 0.0, "finite": np.nan, "again": self.tries, "twice": self.tries}.get(WRONG, 1.0)
        data = np.full(size // 4, value, np.float32)
        data = (data + self.model.view(np.float32) if WRONG == "parameters" else data).tobytes()
        yield data[:-4] if WRONG == "length" else data


def _bytes(tensor: pb.Tensor) -> int:
    return 4 * int(np.prod(tensor.shape))


async def _guessed(*_: object) -> int:
    return 1000


if WRONG == "offset":
    grpc_connection.GrpcConnection._held = _guessed
if WRONG == "unverified":
    download.Download.verified_digest = lambda _: b""
if WRONG == "digest":
    grpc_connection.xxhash = SimpleNamespace(xxh3_128=Digest)  # downloads keep the real hash
asyncio.run(Client().live())
