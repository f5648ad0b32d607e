"""The bytes and statuses in docs/reference/http.md, on which client authors rely, agree with the code."""

from pathlib import Path

import xxhash

from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb
from umbel.wire.http import upload as http_upload
from umbel.wire.http.codes import STATUS

PAGE = (Path(__file__).parents[2] / "docs/reference/http.md").read_text("utf-8")


def test_the_bytes_to_compare_with() -> None:
    messages = (
        pb.ClientMessage(hello=pb.Hello(protocol_versions=[1])),
        pb.ClientMessage(declare=pb.Declare(num_examples=480)),
        pb.ClientMessage(stored=pb.Stored()),
    )
    assert "".join(f"{message.SerializeToString().hex()}\n" for message in messages) in PAGE


async def test_an_update_of_five_bytes() -> None:
    header = pb.UpdateHeader(job_uid="j", round=2, attempt=1, epoch=3, length=5, steps_done=4, steps_planned=8)

    async def data():  # type: ignore[no-untyped-def]
        yield b"hel"
        yield b"lo"

    parts = [bytes(part) async for part in http_upload.body(header, data())]
    body = b"".join(parts)
    assert len(body) == http_upload.length_of(header)
    assert body.endswith(xxhash.xxh3_128(b"hello").digest() + frames.PADDING)
    assert body[: -len(frames.PADDING)].hex() in PAGE.replace(" ", "")


def test_every_status_is_documented() -> None:
    rows = [line.split(" | ")[:2] for line in PAGE.splitlines() if line[:3].isdecimal() and " | `" in line]
    assert rows == [[str(status), f"`{code}`"] for code, status in STATUS.items()]
