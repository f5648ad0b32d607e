"""A silo learns why its update was refused, even if the refusal closes the round."""

from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np
import xxhash

from umbel.manifest.fields.config import Settings
from umbel.server.handlers.federation_service import FederationService
from umbel.server.members.sessions import Sessions
from umbel.server.telemetry.traffic import Traffic
from umbel.server.uploads.incoming import Uploads
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb

from .things import SILOS, AcceptingDriver, job

LAYOUT = Layout.of({"w": np.zeros(1, np.float32)})


async def test_a_refusal_that_closes_the_round_keeps_its_reason() -> None:
    uploads = Uploads(LAYOUT, len(SILOS))
    driver: Any = AcceptingDriver(LAYOUT)
    driver.feed = lambda _: uploads.close_round()  # the quorum needs everybody
    data = np.float32(1e9).tobytes()

    async def frames() -> AsyncIterator[bytes | pb.Commit]:
        yield data
        yield pb.Commit(digest=xxhash.xxh3_128(data).digest())

    with ThreadPoolExecutor(1) as executor:
        service = FederationService(
            job=job(),
            uid="uid",
            settings=Settings({}),
            driver=driver,
            sessions=Sessions(),
            uploads=uploads,
            traffic=Traffic(),
            executor=executor,
            layouts=(LAYOUT, LAYOUT),
        )
        ack = await service.put_update(SILOS[0], pb.UpdateHeader(job_uid="uid", length=len(data)), frames())
    assert (ack.code, ack.reason) == (pb.REJECTED, pb.OUT_OF_RANGE)
