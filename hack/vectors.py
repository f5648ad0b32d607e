"""Examples of the protocol's bytes, for people who write a client in another language.

python hack/vectors.py --write    writes docs/protocol/vectors/version-1.json, which a test compares
"""

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import numpy as np
import xxhash
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from umbel.aggregation.fixed_point import encode
from umbel.core.questions.answering import Answer
from umbel.core.questions.packing import pack
from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire import frames, zstd
from umbel.wire import umbel_pb2 as pb
from umbel.wire.http import upload as http_upload

FILE = Path(__file__).resolve().parents[1] / "docs/protocol/vectors/version-1.json"
DATA = np.arange(1, 13, dtype="<f4") / 8  # a tensor w of shape (3, 4)
HEADER = pb.UpdateHeader(
    job_uid="uid-1", round=3, attempt=1, epoch=2, length=DATA.nbytes, steps_done=5, steps_planned=8, offset=0
)


def vectors() -> dict[str, Any]:
    data = DATA.tobytes()
    commit = pb.UpdateFrame(commit=pb.Commit(digest=xxhash.xxh3_128(data).digest()))
    tensor = pb.Tensor(name="w", dtype="float32", shape=[3, 4])
    welcome = pb.Welcome(protocol_version=1, job_uid="uid-1", epoch=2, model_layout=pb.Layout(tensors=[tensor]))
    task = pb.Task(phase=pb.TRAIN, round=3, attempt=1, epoch=2, model_version=2, seconds_left=60.0)
    failure = pb.Failure(reason="Code", exception="KeyError in client.py, line 12")
    failed = pb.Decline(round=3, attempt=1, phase=pb.TRAIN, reason=pb.DECLINE_ERROR, failure=failure)
    return {
        "messages": [
            _message(pb.ClientMessage(hello=pb.Hello(protocol_versions=[1], software="my-client/1"))),
            _message(pb.ClientMessage(declare=pb.Declare(num_examples=1200))),
            _message(pb.ClientMessage(heartbeat=pb.Heartbeat())),
            _message(pb.ClientMessage(decline=pb.Decline(round=3, attempt=1, phase=pb.TRAIN, reason=2))),
            _message(pb.ServerMessage(welcome=welcome)),
            _message(pb.ServerMessage(task=task)),
            _message(pb.UpdateFrame(header=HEADER)),
            _message(commit),
            _message(pb.ClientMessage(decline=pb.Decline(round=3, attempt=1, phase=pb.TRAIN, reason=pb.DECLINE_DONE))),
            _message(pb.ServerMessage(task=pb.Task(round=3, committed=pb.Committed(published={"loss": 0.25})))),
            _message(pb.ClientMessage(decline=failed)),
            _message(pb.ClientMessage(hello=pb.Hello(protocol_versions=[1], failure=pb.Failure(reason="Memory")))),
            _message(pb.UpdateFrame(header=pb.UpdateHeader(round=3, columns=["age", "pressure"]))),
            _message(pb.UpdateFrame(header=pb.UpdateHeader(round=3, closing=True))),
        ],
        "digests": [
            {"data": text.encode().hex(), "xxh3_128": _digest(text)}
            for text in ("", "umbel", "umbel" * 100, "umbel" * 500)
        ],
        "data frame": {"data": data.hex(), "frame": frames.data_frame(data).hex()},
        "body over HTTP, without the 32 KiB of zeros at its end": asyncio.run(_body(data))[
            : -len(frames.PADDING)
        ].hex(),
        "encoded updates": [_encoded(codec) for codec in codecs.CODECS],
        "compressed update": _compressed(),
        "question": _question(),
    }


def _digest(text: str) -> str:
    return str(xxhash.xxh3_128(text.encode()).hexdigest())


def _message(message: Message) -> dict[str, Any]:
    fields = MessageToDict(message, preserving_proto_field_name=True)
    return {"type": message.DESCRIPTOR.name, "fields": fields, "bytes": message.SerializeToString().hex()}


async def _body(data: bytes) -> bytes:
    async def pieces() -> AsyncIterator[bytes]:
        yield data

    return b"".join([bytes(piece) async for piece in http_upload.body(HEADER, pieces())])


def _encoded(codec: str) -> dict[str, Any]:
    """``values``: what the server reads from the bytes."""
    arrays = {"w": DATA}
    if codec == codecs.INT8_TENSORS:  # w stays exact, and the 256 values after it are encoded
        arrays["x"] = np.resize(DATA, codecs.SMALLEST_TENSOR)
    layout = Layout.of(arrays)
    encoded = codecs.encoded(codec, layout, np.concatenate(list(arrays.values())).view(np.uint8)).tobytes()
    buffer = layout.empty()
    buffer[len(buffer) - len(encoded) :] = np.frombuffer(encoded, np.uint8)
    codecs.decode(codec, layout, buffer)
    return {"codec": codec, "bytes": encoded.hex(), "values": [round(float(v), 6) for v in buffer.view("<f4")]}


def _compressed() -> dict[str, Any]:
    """A tensor of 64 values. ``int8``: the frame's content. Another compressor may make another frame of it."""
    values = np.resize(np.array([127, 0, 0, -64], "<f4") / 128, 64)
    content = codecs.encoded(codecs.INT8, Layout.of({"w": values}), values.view(np.uint8))
    frame = b"".join(zstd.compress([content.data], len(content)))
    return {"codec": zstd.CODEC, "bytes": frame.hex(), "int8": content.tobytes().hex(), "values": values.tolist()}


def _question() -> dict[str, Any]:
    """The payload's ``edges`` is an array of float64."""
    payload, answer = {"step": 0, "edges": [0.5, 2.0]}, {"rows": -3, "sums": [1.5, -0.1]}
    packed = pack(payload | {"edges": np.array(payload["edges"])})
    body = Answer(*encode(answer, silos=3)).to_bytes()
    question = pb.Question(epoch=2, number=3, attempt=1, name="moments", length=len(packed), payload=packed)
    return {
        "payload": {"values": payload, "bytes": packed.hex()},
        "answer": {"values": answer, "bytes": body.hex()},
        "messages": [
            _message(pb.ServerMessage(question=question)),
            _message(pb.ClientMessage(answer=pb.Answer(epoch=2, number=3, attempt=1, body=body))),
        ],
    }


def text() -> str:
    return json.dumps(vectors(), indent=1) + "\n"


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        FILE.write_text(text(), "utf-8")
    else:
        print(text(), end="")
