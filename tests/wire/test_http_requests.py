"""Faults that only HTTP has, and its own abilities: ranges, tags, and messages that can be requested again."""

import pytest
import xxhash

from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb
from umbel.wire.http import upload as http_upload

from .cohort import MALLORY, SILOS, Cohort
from .deployment import UID
from .over_http import HttpChannel
from .speaking import dial

pytestmark = [pytest.mark.process, pytest.mark.usefixtures("only_http")]

SESSION = "/v1/sessions/0123456789abcdef"


@pytest.fixture
def http(cohort: Cohort) -> HttpChannel:
    """The channel of silo-4."""
    channel = dial(cohort.server.url, cohort.server.credentials(MALLORY))
    assert isinstance(channel, HttpChannel)
    return channel


def upload(cohort: Cohort) -> bytes:
    """A whole and correct upload."""
    data = cohort.update(MALLORY).tobytes()
    header = cohort.mallory.header(cohort.task)
    digest = xxhash.xxh3_128(data).digest()
    return http_upload.encoded(header) + data + digest + frames.PADDING


MALFORMED = {
    "no length of a header": lambda good: b"\xff" * 64,
    "a header of a megabyte": lambda good: frames.varint(2**20) + good,
    "garbage for a header": lambda good: b"\x04\xff\xff\xff\xff" + good,
    "no room for a digest": lambda good: good[: len(good) - http_upload.TAIL_BYTES * 2],
}


@pytest.mark.parametrize("fault", MALFORMED)
async def test_a_malformed_body_is_rejected(cohort: Cohort, http: HttpChannel, fault: str) -> None:
    status, _, ack = await http.ask("POST", "/v1/updates", MALFORMED[fault](upload(cohort)))
    answer = pb.Ack.FromString(ack)
    assert (status, answer.code) == (200, pb.REJECTED)
    assert answer.reason in (pb.MALFORMED, pb.WRONG_LENGTH)
    moved = await cohort.settle()
    assert sum(cohort.rejections(moved).values()) == 1


async def test_an_upload_that_broke_off_continues(cohort: Cohort, http: HttpChannel) -> None:
    good, header = upload(cohort), cohort.mallory.header(cohort.task)
    half = len(http_upload.encoded(header)) + 2000
    broken = await http.begin("POST", "/v1/updates", len(good))
    await broken.send(good[:half])
    await broken.close()
    header.offset = pb.Held.FromString(await http.want("POST", "/v1/held", header.SerializeToString())).offset
    assert 0 < header.offset <= 2000
    rest = upload(cohort)[half - 2000 + header.offset :]
    answer = await http.want("POST", "/v1/updates", http_upload.encoded(header) + rest)
    assert pb.Ack.FromString(answer).code == pb.ACCEPTED
    header.offset = pb.Held.FromString(await http.want("POST", "/v1/held", header.SerializeToString())).offset
    assert header.offset == header.length, "if that Ack is lost, no data has to be sent again"
    answer = await http.want("POST", "/v1/updates", http_upload.encoded(header) + rest[-16 - len(frames.PADDING) :])
    assert pb.Ack.FromString(answer).code == pb.ACCEPTED
    cohort.accepted[MALLORY] = cohort.update(MALLORY)
    await cohort.settle()


REFUSED: dict[str, tuple[int, str, str, bytes, tuple[str, ...]]] = {
    "compressed": (415, "POST", "/v1/updates", b"x", ("Content-Encoding: gzip",)),
    "a message that is too long": (413, "POST", "/v1/held", bytes(2**17), ()),
    "another path": (501, "GET", "/v2/sessions/x", b"", ()),
    "a parent folder": (501, "GET", "/v1/../v1/models", b"", ()),
    "a session that never was": (410, "GET", f"{SESSION}/1", b"", ()),
    "a session that is called like nothing": (400, "PUT", "/v1/sessions/%2e%2e", b"", ()),
    "a version that is no number": (400, "GET", f"/v1/models/{UID}/-1", b"", ()),
    "another job": (409, "GET", "/v1/models/other/1", b"", ()),
    "an old model": (404, "GET", f"/v1/models/{UID}/999999", b"", ()),
    "a long header": (400, "GET", f"/v1/models/{UID}/1", b"", ("X-Flood: " + "x" * 5000,)),
    "many headers": (400, "GET", f"/v1/models/{UID}/1", b"", tuple(f"X-{n}: x" for n in range(99))),
}


@pytest.mark.parametrize("fault", REFUSED)
async def test_each_fault_has_its_status(cohort: Cohort, http: HttpChannel, fault: str) -> None:
    expected, method, path, body, headers = REFUSED[fault]
    status, said, _ = await http.ask(method, path, body, *headers)
    assert status == expected
    assert "aiohttp" not in said.get("server", "").lower() or expected == 400
    await cohort.settle(SILOS)


async def test_an_update_needs_a_content_length(cohort: Cohort, http: HttpChannel) -> None:
    request = await http.begin("POST", "/v1/updates", None, "Transfer-Encoding: chunked")
    await request.send(b"0\r\n\r\n")
    assert (await request.answer())[0] == 411
    await cohort.settle(SILOS)


async def test_a_model_comes_in_ranges_and_only_if_it_is_new(cohort: Cohort, http: HttpChannel) -> None:
    path = f"/v1/models/{UID}/{cohort.task.model_version}"
    whole = cohort.before.tobytes()
    _, headers, body = await http.ask("GET", path)
    tag = headers["etag"]
    assert (tag, body) == (f'"{cohort.task.model_digest}"', whole)
    status, headers, body = await http.ask("GET", path, b"", "Range: bytes=100-", f"If-Range: {tag}")
    assert (status, body) == (206, whole[100:])
    assert headers["content-range"] == f"bytes 100-{len(whole) - 1}/{len(whole)}"
    assert (await http.ask("GET", path, b"", "Range: bytes=5-9"))[2] == whole[5:10]
    assert (await http.ask("GET", path, b"", "Range: bytes=5-", 'If-Range: "other"'))[::2] == (200, whole)
    assert (await http.ask("GET", path, b"", f"Range: bytes={len(whole)}-"))[0] == 416
    assert (await http.ask("GET", path, b"", f"If-None-Match: {tag}"))[0] == 304
    await cohort.settle(SILOS)


async def test_a_message_can_be_requested_again_until_the_next_one_is(cohort: Cohort, http: HttpChannel) -> None:
    hello = pb.ClientMessage(hello=pb.Hello(protocol_versions=[1])).SerializeToString()
    for _ in range(2):  # the answer to the first was lost
        assert (await http.ask("PUT", SESSION, hello))[0] == 204
    first = await http.want("GET", f"{SESSION}/1")
    assert pb.ServerMessage.FromString(first).welcome.job_uid == UID
    assert await http.want("GET", f"{SESSION}/1") == first
    assert (await http.ask("GET", f"{SESSION}/2?wait=0"))[0] == 204, "nothing was declared, so there is no task"
    assert (await http.ask("GET", f"{SESSION}/3"))[0] == 400
    assert (await http.ask("DELETE", SESSION))[0] == 204
    assert (await http.ask("GET", f"{SESSION}/1"))[0] == 410
    await cohort.settle(SILOS)


async def test_a_session_belongs_to_one_silo(cohort: Cohort, http: HttpChannel) -> None:
    hello = pb.ClientMessage(hello=pb.Hello(protocol_versions=[1])).SerializeToString()
    await http.want("PUT", SESSION, hello)
    other = dial(cohort.server.url, cohort.server.credentials(SILOS[0]))
    assert (await other.ask("GET", f"{SESSION}/1"))[0] == 410
    assert (await other.ask("POST", SESSION))[0] == 410
    await other.ask("DELETE", SESSION)
    assert (await http.ask("GET", f"{SESSION}/1"))[0] == 200
    await http.ask("DELETE", SESSION)
    await cohort.settle(SILOS)
