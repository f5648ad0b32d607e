"""In buffered mode, silos still train on the previous model while the next one is published."""

import asyncio
import threading

import numpy as np
import pytest

from umbel.server.served_model import ServedModel
from umbel.tensors.layout import Layout
from umbel.wire.frames import Broadcast, frames_after, payload

LAYOUT = Layout.of({"w": np.zeros(10, np.float32)})


async def test_a_task_names_the_digest_of_its_model_while_the_next_one_is_published(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A silo that comes back just then gets its task again, and compares the model with that digest."""
    model = ServedModel(LAYOUT, LAYOUT.empty(), 0, 10)
    model.earlier_in_use = lambda: {0}
    await model.publish(0)
    right, make, slowly = model.digest_of(0), model._make, threading.Event()

    def wait(version: int) -> dict[str, Broadcast]:
        slowly.wait(10)
        return make(version)

    monkeypatch.setattr(model, "_make", wait)
    publishing = asyncio.create_task(model.publish(1))
    await asyncio.sleep(0.1)
    try:
        served = await model.fetch(0)
        assert served is not None
        assert served.digest.hex() == right
        assert model.digest_of(0) == right
    finally:
        slowly.set()
        await publishing


@pytest.mark.parametrize("needed_by", ["nobody", "a download", "a silo that trains"])
async def test_a_large_model_is_copied_only_if_needed(needed_by: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("umbel.server.served_model.LARGE_BYTES", 1)
    model = ServedModel(LAYOUT, LAYOUT.empty(), 0, 10)
    await model.publish(0)
    model.earlier_in_use = lambda: {0} if needed_by == "a silo that trains" else set()
    download = frames_after(await model.fetch(0), 0)[1] if needed_by == "a download" else None
    copy = model.before_change()
    assert (copy is None) == (needed_by == "nobody")
    if copy:
        copy()
    model.buffer[:] = 1
    if copy:
        assert b"".join(map(payload, download or (await model.fetch(0)).frames)) == bytes(40)
    await model.publish(1)
    assert b"".join(map(payload, (await model.fetch(1)).frames)) == b"\1" * 40
