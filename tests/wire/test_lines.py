"""Updates arrive over slow, long and broken lines if that is possible, and no byte is sent twice."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from itertools import repeat
from pathlib import Path

import pytest

from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb
from umbel.wire.registry import transport_for
from umbel.wire.transport import Connection, TransportError

from .cohort import MALLORY, SILOS, Cohort, gathered
from .deployment import SERVER_NAME, UID, Deployment, deployed, manifest
from .lines import Shape, Shaped

pytestmark = pytest.mark.process

PARAMETERS = 500_000
NBYTES = 4 * PARAMETERS  # the rest of the model is small


@pytest.fixture(scope="module")
def roomy(tmp_path_factory: pytest.TempPathFactory, scheme: str) -> Iterator[Deployment]:
    app = {"client": "tiny:app", "config": {"size": PARAMETERS}}
    with deployed(tmp_path_factory.mktemp("server"), manifest(SILOS, app=app), scheme) as running:
        yield running


@pytest.fixture
async def four(roomy: Deployment) -> AsyncIterator[Cohort]:
    async with gathered(roomy) as cohort:
        yield cohort


async def deliver(cohort: Cohort, line: Shaped, silo: str = MALLORY) -> list[int]:
    """Sends a silo's update with the client's own connection, which is dialled again after each break. Returns the byte
    at which each connection began."""
    header, update = cohort.members[silo].header(cohort.task), cohort.update(silo)

    async def data() -> AsyncIterator[memoryview]:
        yield update.data

    async with line.listening() as address:
        offsets: list[int] = []
        while len(offsets) < 10:
            credentials = cohort.server.credentials(silo)
            url = f"{cohort.server.url.partition('://')[0]}://{address}"
            connection = await transport_for(url).connect(url, credentials, SERVER_NAME)
            try:
                ack = await connection.put_update(header, data)
            except TransportError:
                continue
            finally:
                offsets.append(header.offset)
                await connection.close()
            assert ack.code == pb.ACCEPTED, ack
            cohort.accepted[silo] = update
            return offsets
    raise AssertionError("the update never arrived")


async def test_an_upload_that_broke_off_continues(four: Cohort) -> None:
    line = Shaped(four.server.address, Shape(mbit=20, cuts=(NBYTES // 2, NBYTES // 4)))
    first, second, third = await deliver(four, line)
    assert line.broken == 2
    assert 0 == first < second <= third < NBYTES
    await four.settle()


@pytest.mark.usefixtures("only_grpc")
async def test_an_update_arrives_over_a_line_that_was_fast_a_round_ago(
    four: Cohort, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its large first frame is too late. The next try begins with small ones."""
    monkeypatch.setattr(frames, "first_length", lambda *_: NBYTES)  # however fast this machine is
    monkeypatch.setattr(frames, "longest", lambda *_, quick: NBYTES)  # as for a larger model
    line = Shaped(four.server.address, Shape(mbit=100))

    async def send(connection: Connection) -> int:
        """Returns the number of tries."""
        header, update = four.mallory.header(four.task), four.update(MALLORY)

        async def data() -> AsyncIterator[memoryview]:
            yield update.data

        for tries in range(1, 10):
            with suppress(TransportError):
                ack = await connection.put_update(header, data)
                if ack.code != pb.TRY_AGAIN:
                    assert ack.code == pb.ACCEPTED, ack
                    four.accepted[MALLORY] = update
                    await four.settle()
                    return tries
        raise AssertionError("the update never arrived")

    async with line.listening() as address:
        url = f"grpcs://{address}"
        connection = await transport_for(url).connect(url, four.server.credentials(MALLORY), SERVER_NAME)
        try:
            assert await send(connection) == 1
            await four.begin()
            line.shape = Shape(mbit=2)
            assert await send(connection) > 1
        finally:
            await connection.close()


async def test_the_updates_of_ten_silos_arrive_over_different_lines(tmp_path: Path) -> None:
    """One of the lines breaks again and again."""
    silos = [f"silo-{number}" for number in range(10)]
    rounds = {"total": 100, "updates": 10, "quorum": 10, "overSelection": 1.0, "gatherSeconds": 86_400}
    app = {"client": "tiny:app", "config": {"size": PARAMETERS}}
    shapes = [Shape(mbit=10 * 1.4**number, delay=0.01 * (number % 4)) for number in range(9)]
    shapes.append(Shape(mbit=40, cuts=(NBYTES // 4,) * 4))
    with deployed(tmp_path, manifest(silos, app=app, rounds=rounds)) as server:
        async with gathered(server, silos) as cohort:
            lines = [Shaped(server.address, shape) for shape in shapes]
            tries = await asyncio.gather(*map(deliver, repeat(cohort), lines, silos))
            assert [len(offsets) for offsets in tries] == [1] * 9 + [5]
            await cohort.settle(silos=())


@pytest.mark.usefixtures("only_http")
async def test_a_download_that_broke_off_continues(four: Cohort) -> None:
    line = Shaped(four.server.address, Shape(mbit=100, cuts=(NBYTES // 2, NBYTES // 4)))
    model = four.mallory.down.empty()
    request = pb.GetModelRequest(job_uid=UID, model_version=four.task.model_version)
    async with line.listening() as address:
        url = f"https://{address}"
        connection = await transport_for(url).connect(url, four.server.credentials(MALLORY), SERVER_NAME)
        digest = await connection.get_model(request, model)
        await connection.close()
    assert (digest.hex(), model.tobytes()) == (four.task.model_digest, four.before.tobytes())
    assert line.broken == 2, "the second break came earlier: a download from the start would have given up there"
    await four.settle(SILOS)
