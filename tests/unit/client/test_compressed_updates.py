"""A client compresses an int8 update if its server takes that, and if it saves bytes."""

import asyncio

import numpy as np
import pytest
import zstandard

from umbel.client.channel.memory import Buffers
from umbel.client.protocol.transfer import Transfer
from umbel.core.task_batch import JoinedJob
from umbel.tensors.layout import Layout

from .fakes import ACCEPTED, AGAIN, Adding, FakeConnection, FakeServer, member


@pytest.mark.parametrize(("size", "codec"), [(5000, "int8+zstd"), (8, "int8")])
async def test_each_welcome_decides_and_a_repeated_upload_is_the_same(tmp_path, monkeypatch, size, codec):
    model = {"w": np.zeros(size, np.float32)}
    uploads, answers = asyncio.Queue(), iter([AGAIN])

    async def put_update(_, header, data):
        sent = b"".join([bytes(piece) async for piece in data()])
        uploads.put_nowait((header.codec, header.length == len(sent), sent))
        return next(answers, ACCEPTED)

    async def train(features):
        session, message = await server.sessions.get(), server.welcome()
        message.welcome.update_codec = "int8"
        message.welcome.features.extend(features)
        session.say(message)
        session.say(server.task(1))
        return session

    monkeypatch.setattr(FakeConnection, "put_update", put_update)
    monkeypatch.setattr(Adding, "initial", lambda *_: model)
    server = FakeServer(model)
    running = asyncio.create_task(member(Adding(), server, tmp_path).run())
    try:
        session = await train(["zstd"])
        first, again = await uploads.get(), await uploads.get()
        server.epoch += 1  # an older server takes its place
        session.break_off()
        await train([])
        older = await uploads.get()
    finally:
        running.cancel()
        await asyncio.wait([running])
    assert first == again
    assert first[:2] == (codec, True)
    assert older == ("int8", True, first[2] if codec == "int8" else zstandard.decompress(first[2]))


async def test_every_compression_gives_the_same_bytes_in_the_same_memory():
    update = np.random.default_rng(0).standard_normal(50_000, np.float32)
    layout = Layout.of({"w": update})
    job = JoinedJob("", 0, {}, layout, codec="int8-tensors")
    transfer = Transfer(job, layout, Buffers(layout.empty(), update.view(np.uint8)))
    (first,) = await transfer.compressed(transfer.frames(gradients=False))
    first_bytes = bytes(first)
    assert zstandard.decompress(first_bytes) == b"".join(transfer.frames(gradients=False))
    (second,) = await transfer.compressed(transfer.frames(gradients=False))
    assert second == first_bytes
    assert np.shares_memory(np.asarray(first), np.asarray(second))
