"""Whatever bytes a decoder gets, it returns a result or raises the error that it names.

Random bytes seldom get past the first check, so valid ones are damaged too. For a longer run:

    UMBEL_TEST_EXAMPLES=5000 UMBEL_TEST_RANDOM=1 pytest tests/wire/test_any_bytes.py --timeout 0
"""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator

import numpy as np
import pytest
import xxhash
import zstandard
from hypothesis import assume, given
from hypothesis import strategies as st

from umbel.aggregation.checks import examine
from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire import frames, zstd
from umbel.wire import umbel_pb2 as pb
from umbel.wire.download import Download
from umbel.wire.http import upload as http_upload
from umbel.wire.transport import TransportError

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")  # numpy's would get into the server's log

DTYPES = st.sampled_from(["float32", "float64", "float16", "bfloat16", "int64"])
TENSORS = st.lists(st.tuples(DTYPES, st.sampled_from([40, 1, 7, 8, 1031, 1032]), st.booleans()), min_size=1, max_size=3)
LAYOUTS = TENSORS.map(lambda it: Layout.build((f"t{n}", t[0], (t[1],), t[2]) for n, t in enumerate(it)))
NOISE = st.binary(min_size=1, max_size=64) | st.integers(0, 2**32).map(lambda n: np.random.default_rng(n).bytes(3000))
CUTS = st.lists(st.integers(1, 200), max_size=5)

DATA = bytes(range(48))
DIGEST = xxhash.xxh3_128(DATA).digest()
HEADER = pb.UpdateHeader(job_uid="uid", round=3, length=len(DATA), scalars={"loss": 0.5}, offset=0)
MODEL = [
    pb.ModelFrame(header=pb.ModelHeader(length=len(DATA))).SerializeToString(),
    frames.data_frame(DATA),
    pb.ModelFrame(commit=pb.Commit(digest=DIGEST)).SerializeToString(),
]


@st.composite
def damaged(draw: st.DrawFn, valid: bytes) -> bytes:
    """Replaces, adds or removes some bytes in up to three places."""
    data = bytearray(valid)
    for _ in range(draw(st.integers(0, 3))):
        place = draw(st.integers(0, len(data)))
        data[place : place + draw(st.integers(0, 3))] = draw(st.binary(max_size=3))
    return bytes(data)


def instead_of(valid: bytes) -> st.SearchStrategy[bytes]:
    return damaged(valid) | st.binary(max_size=100) | st.integers(0, len(valid)).map(lambda stop: valid[:stop])


def filled(noise: bytes, codec: str, layout: Layout) -> bytes:
    """Repeats ``noise`` up to the length of an update, since no other length gets to a codec."""
    return np.resize(np.frombuffer(noise, np.uint8), codecs.encoded_length(codec, layout)).tobytes()


def received(layout: Layout, data: bytes, before: int = 0) -> codecs.Flat:
    """Returns a buffer that ends with ``data``. ``before``: its other bytes."""
    buffer = layout.empty()
    buffer.data[:] = data.rjust(len(buffer), bytes([before]))
    return buffer


@pytest.mark.parametrize("codec", codecs.CODECS)
@given(layout=LAYOUTS, noise=NOISE)
def test_a_codec_fills_its_buffer_and_only_finite_values_pass(codec: str, layout: Layout, noise: bytes) -> None:
    one, other = (received(layout, filled(noise, codec, layout), before) for before in (0, 0xAB))
    errors = codecs.decode(codec, layout, one)
    codecs.decode(codec, layout, other)
    assert one.tobytes() == other.tobytes(), "nothing stays of what the buffer held"
    if examine(one, layout, 1e6).fault is None:
        assert all(np.isfinite(values).all() for values in layout.views(one).values())
        assert 0 <= errors < np.inf


@given(LAYOUTS, NOISE, st.data())
def test_zstd_gives_the_content_of_the_frame_or_refuses_it(layout: Layout, noise: bytes, draw: st.DataObject) -> None:
    content = filled(noise, codecs.INT8, layout)
    valid = b"".join(zstd.compress([memoryview(content)], len(content)))
    frame = draw.draw(instead_of(valid))[: layout.nbytes]
    assume(frame)
    buffer = received(layout, frame, 0xAB)
    try:
        zstd.decode(layout, buffer, len(frame))
    except frames.FrameError:
        assert frame != valid
        return
    expected = received(layout, zstandard.ZstdDecompressor().decompressobj().decompress(frame))
    codecs.decode(codecs.INT8, layout, expected)
    assert buffer.tobytes() == expected.tobytes()


async def parsed(body: bytes, length: int, cuts: list[int]) -> tuple[pb.UpdateHeader, bytes, list[bytes]] | str:
    """Returns header, data and digests, or the kind of error. ``length``: what the request has announced."""

    async def pieces() -> AsyncIterator[bytes]:
        for start, stop in itertools.pairwise(sorted({0, *cuts, len(body)})):
            yield body[start:stop]

    incoming = http_upload.Incoming(length, pieces)
    try:
        header = await incoming.header()
        parts = [part async for part in incoming.contents()]
    except (frames.FrameError, EOFError) as error:
        return type(error).__name__
    data = b"".join(part for part in parts if not isinstance(part, pb.Commit))
    return header, data, [part.digest for part in parts if isinstance(part, pb.Commit)]


@given(instead_of(http_upload.encoded(HEADER) + DATA + DIGEST), st.sampled_from([0, 0, 1, 32768]), st.booleans(), CUTS)
def test_only_a_whole_body_has_a_commit_however_it_is_cut(start: bytes, lost: int, told: bool, cuts: list[int]) -> None:
    """``lost``: bytes at its end. ``told``: the announced length is without them."""
    body = start + frames.PADDING[lost:]
    length = len(body) if told else len(body) + lost
    result = asyncio.run(parsed(body, length, cuts))
    assert str(result) == str(asyncio.run(parsed(body, length, [])))  # as text, because a scalar may be NaN
    if start == http_upload.encoded(HEADER) + DATA + DIGEST and not lost:
        assert result == (HEADER, DATA, [DIGEST])
    if not isinstance(result, str):
        _, data, digests = result
        assert len(digests) == (length == len(body))
        assert not digests or body[: -len(frames.PADDING)].endswith(data + digests[0])


@pytest.mark.parametrize("kind", [pb.UpdateFrame, pb.ModelFrame])
@given(frame=st.sampled_from([*MODEL, pb.UpdateFrame(header=HEADER).SerializeToString()]).flatmap(instead_of))
def test_a_frame_is_read_as_protobuf_reads_it(kind: type[pb.UpdateFrame | pb.ModelFrame], frame: bytes) -> None:
    with contextlib.suppress(frames.FrameError):
        if (data := frames.payload(frame)) is not None:
            assert data == kind.FromString(frame).data
        else:
            assert isinstance(frames.control(frame, kind), kind)


@given(st.tuples(*(st.just(it) | instead_of(it) for it in MODEL)).flatmap(st.permutations), st.integers(0, len(DATA)))
def test_a_download_gives_the_model_or_an_error(sent: list[bytes], held: int) -> None:
    into = np.frombuffer(DATA[:held].ljust(len(DATA)), np.uint8).copy()
    download = Download(into, held)
    try:
        for frame in sent:
            download.add(frame)
        digest = download.verified_digest()
    except frames.FrameError, TransportError:
        assert sent != MODEL
    else:
        assert (into.tobytes(), digest) == (DATA, DIGEST)
