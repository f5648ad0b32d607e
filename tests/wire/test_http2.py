"""A member that speaks HTTP/2 only, by a client library that is not ours."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack

import httpx
import pytest
import xxhash

from umbel.wire import frames, tls
from umbel.wire import umbel_pb2 as pb
from umbel.wire.http import upload as http_upload

from .cohort import LATECOMER, MALLORY, SILOS, Cohort
from .deployment import PATIENCE, SERVER_NAME, UID

pytestmark = [pytest.mark.process, pytest.mark.usefixtures("only_http")]

Connect = Callable[[str], httpx.AsyncClient]


class ByName(httpx.AsyncHTTPTransport):
    """Expects the name in the server's certificate, whatever is dialled."""

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        request.extensions["sni_hostname"] = SERVER_NAME
        return await super().handle_async_request(request)


@pytest.fixture
async def connect(cohort: Cohort) -> AsyncIterator[Connect]:
    """Makes the one connection of a silo."""
    async with AsyncExitStack() as stack:

        def made(silo: str) -> httpx.AsyncClient:
            transport = ByName(verify=tls.client_context(cohort.server.credentials(silo)), http1=False, http2=True)
            client = httpx.AsyncClient(transport=transport, base_url=cohort.server.url + "/v1/", timeout=PATIENCE)
            stack.push_async_callback(client.aclose)
            return client

        yield made


async def test_a_session(cohort: Cohort, connect: Connect) -> None:
    """A question for the next message stays open while others are answered."""
    silo, session = connect(LATECOMER), f"sessions/{'h2' * 10}"
    hello = pb.ClientMessage(hello=pb.Hello(protocol_versions=[1]))
    assert (await silo.put(session, content=hello.SerializeToString())).status_code == 204
    first = await silo.get(f"{session}/1")
    assert first.http_version == "HTTP/2"
    assert pb.ServerMessage.FromString(first.content).welcome.job_uid == UID
    waiting = asyncio.create_task(silo.get(f"{session}/2?wait=600"))
    declare = pb.ClientMessage(declare=pb.Declare(num_examples=0))
    assert (await silo.post(session, content=declare.SerializeToString())).status_code == 204
    assert pb.ServerMessage.FromString((await waiting).content).refused.reason == pb.BAD_EXAMPLE_COUNT
    assert (await silo.get(f"{session}/3")).status_code == 410
    await cohort.settle(SILOS)


async def test_model_and_update(cohort: Cohort, connect: Connect) -> None:
    """Both take many frames."""
    silo = connect(MALLORY)
    model = await silo.get(f"models/{UID}/{cohort.task.model_version}")
    assert xxhash.xxh3_128(model.content).hexdigest() == cohort.task.model_digest
    data = cohort.update(MALLORY).tobytes()
    header = http_upload.encoded(cohort.mallory.header(cohort.task))
    answer = await silo.post("updates", content=header + data + xxhash.xxh3_128(data).digest() + frames.PADDING)
    assert pb.Ack.FromString(answer.content).code == pb.ACCEPTED
    cohort.accepted[MALLORY] = cohort.update(MALLORY)
    await cohort.settle()


async def test_refusals_have_the_same_status_as_over_http_1(cohort: Cohort, connect: Connect) -> None:
    silo = connect(MALLORY)
    assert (await silo.get("everything")).status_code == 501
    assert (await silo.post("updates", content=chunks())).status_code == 411
    assert (await silo.get(f"sessions/{'x' * 16}/1")).status_code == 410
    await cohort.settle(SILOS)


async def test_the_connection_goes_on_after_an_odd_header(cohort: Cohort, connect: Connect) -> None:
    silo = connect(MALLORY)
    assert (await silo.get("everything", headers=[(b"x-odd", b"\xff\xfe")])).status_code in (400, 501)
    assert (await silo.get("everything")).status_code == 501
    await cohort.settle(SILOS)


async def test_a_client_that_offers_both_versions_gets_http_1(cohort: Cohort) -> None:
    both = ByName(verify=tls.client_context(cohort.server.credentials(MALLORY)), http1=True, http2=True)
    async with httpx.AsyncClient(transport=both, timeout=PATIENCE) as silo:
        assert (await silo.get(cohort.server.url + "/v1/everything")).http_version == "HTTP/1.1"
    await cohort.settle(SILOS)


async def chunks() -> AsyncIterator[bytes]:
    yield b"of no known length"
