"""An update that waits to be decoded counts as it was sent, however often its silo loses patience and repeats it."""

import asyncio
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import xxhash

from umbel.manifest.fields.config import Settings
from umbel.server.handlers.federation_service import FederationService
from umbel.server.members.sessions import Sessions
from umbel.server.telemetry.traffic import Traffic
from umbel.server.uploads.incoming import Uploads
from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

from .things import SILOS, AcceptingDriver, job

LAYOUT = Layout.of({"w": np.zeros(100_000, np.float32)})
SENT = np.arange(100_000, dtype=np.float32) / 1000


@pytest.mark.parametrize("lost", ["its connection breaks", "the server has not noticed that"])
async def test_an_update_that_is_repeated_while_it_is_decoded(lost: str) -> None:
    manifest = job()
    manifest = manifest.model_copy(
        update={"spec": manifest.spec.model_copy(update={"compression": SimpleNamespace(updates="BFloat16")})}
    )
    driver: Any = AcceptingDriver(LAYOUT)
    encoded = codecs.encoded("bfloat16", LAYOUT, SENT.view(np.uint8)).tobytes()
    header = pb.UpdateHeader(job_uid="uid", length=len(encoded), codec="bfloat16", offset=0)

    async def frames() -> AsyncIterator[bytes | pb.Commit]:
        yield encoded
        arrived.set()
        yield pb.Commit(digest=xxhash.xxh3_128(encoded).digest())

    busy, arrived, earlier_tasks = threading.Event(), asyncio.Event(), asyncio.all_tasks()
    with ThreadPoolExecutor(1) as executor:
        service = FederationService(
            job=manifest,
            uid="uid",
            settings=Settings({}),
            driver=driver,
            sessions=Sessions(),
            uploads=Uploads(LAYOUT, len(SILOS)),
            traffic=Traffic(),
            executor=executor,
            layouts=(LAYOUT, LAYOUT),
        )
        executor.submit(busy.wait, 10)  # the update of another silo is being checked
        first = asyncio.create_task(service.put_update(SILOS[0], header, frames()))
        await arrived.wait()
        if lost == "its connection breaks":
            first.cancel()
            await asyncio.wait([first])
        for _ in range(2):
            assert await service.get_held(SILOS[0], header) == len(encoded)
            assert (await service.put_update(SILOS[0], header, frames())).code == pb.TRY_AGAIN
        busy.set()
        await asyncio.gather(*(asyncio.all_tasks() - earlier_tasks))
        assert first.cancelled() or first.result().code == pb.ACCEPTED
    [update] = driver.updates
    np.testing.assert_allclose(np.frombuffer(update, np.float32), SENT, rtol=0.01)
