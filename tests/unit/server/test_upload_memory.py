"""How many updates the server receives at a time, and that they stay within its memory."""

import asyncio

import numpy as np
import pytest

from umbel.manifest.fields.kubernetes import Server
from umbel.server.uploads.incoming import Upload, Uploads
from umbel.sizing.buffers import uploads_at_once
from umbel.tensors.layout import Layout

LAYOUT = Layout.build([("w", "float32", (1000,), False)])


async def receive(lengths: list[int], memory: int) -> tuple[int, int]:
    """Returns the most uploads that were received at a time, and the most bytes in their buffers."""
    uploads = Uploads(LAYOUT, len(lengths), memory=memory)
    receiving, held, counts, sizes, buffers = set(), set(), [], [], []

    async def send(number: int, length: int) -> None:
        async with uploads.buffer_for(Upload(str(number), (1, 1, 1), length)) as update:
            held.add(update)
            receiving.add(update)
            counts.append(len(receiving))
            await asyncio.sleep(0)
            update.add(bytes([number]) * length, 0.0)
            update.closed = True
            receiving.remove(update)
            buffers.append(update.buffer[-length:])
            await uploads.make_whole(str(number), update)
            sizes.append(sum(len(it.buffer) for it in held))
            await asyncio.sleep(0)
            assert (len(update.buffer), set(update.buffer[-length:])) == (4000, {number})
            buffers.append(update.buffer[-length:])
            held.remove(update)

    await asyncio.gather(*(send(number, length) for number, length in enumerate(lengths, 1)))
    assert not any(buffer.any() for buffer in buffers), "an update has stayed in memory"
    return max(counts), max(sizes)


@pytest.mark.parametrize(
    ("length", "memory", "at_once"),
    [(4000, 16_000, 4), (1000, 16_000, 12), (1000, 80_000, 20), (3900, 8000, 2), (4000, 1, 2)],
)
async def test_the_codec_and_the_setting_decide(length: int, memory: int, at_once: int) -> None:
    assert (await receive([length] * 20, memory))[0] == at_once == uploads_at_once(4000, length, 20, memory)


@pytest.mark.parametrize("seed", range(5))
async def test_updates_of_any_lengths_all_arrive_within_the_memory(seed: int) -> None:
    lengths = np.random.default_rng(seed).choice([250, 1000, 2000, 4000], 100).tolist()
    assert (await receive(lengths, 9000))[1] <= 9000


@pytest.mark.parametrize(("text", "value"), [("1.5Gi", 3 * 2**29), ("2M", 2e6), ("1e3", 1000), ("1e999", 2**63)])
def test_the_setting_is_a_quantity(text: str, value: float) -> None:
    assert Server(uploadMemory=text).upload_bytes == value
