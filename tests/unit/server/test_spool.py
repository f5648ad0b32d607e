"""The encrypted spool: what is on the disk, until when, and what a fault of the disk costs."""

import errno
import os
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO, Any

import numpy as np
import pytest
import xxhash
from reference.cases import Case
from reference.deployment import Deployment

from umbel.aggregation.accumulator import BLOCK
from umbel.aggregation.strategy import RoundStart, UpdateFacts
from umbel.core.global_model import Arrival, GlobalModel
from umbel.core.spooled_model import SpooledModel
from umbel.rounds.events import UpdateArrived
from umbel.server.handlers.update_receiver import UpdateReceiver
from umbel.server.served_model import ServedModel
from umbel.server.spool.folder import SpoolFolder
from umbel.server.spool.receiving import IncomingFile, SpooledUploads
from umbel.server.telemetry.traffic import Traffic
from umbel.tensors import codecs
from umbel.tensors.layout import Layout
from umbel.wire import umbel_pb2 as pb
from umbel.wire import zstd
from umbel.wire.frames import frames_after, payload

from .compressed_frames import FRAME, LAYOUT, MALFORMED, VALUES
from .things import AcceptingDriver, job

PLAIN = VALUES.tobytes()


class WatchedFolder(SpoolFolder):
    """A spool that remembers its files and errors, and whose disk can be full."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.files: list[IO[bytes]] = []
        self.errors: list[OSError] = []
        self.failed, self.full = self.errors.append, False

    def _reserved(self, length: int) -> IO[bytes]:
        if self.full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.files.append(super()._reserved(length))
        return self.files[-1]

    def on_disk(self) -> list[bytes]:
        return [os.pread(file.fileno(), 10**7, 0) for file in self.files if not file.closed]


def content_of(update: Any) -> bytes:
    """Reads an update, and erases it."""
    update.rewind()
    update.read_into(whole := np.empty(update.length, np.uint8))
    update.erase()
    return whole.tobytes()


class SpoolingServer(AcceptingDriver):
    """The real receiver, with a driver that accepts each update."""

    def __init__(self, folder: WatchedFolder, executor: ThreadPoolExecutor) -> None:
        super().__init__(LAYOUT)
        self.uploads = SpooledUploads(LAYOUT, 5, folder)
        self.receiver = UpdateReceiver("int8-tensors", self, self.uploads, Traffic(), executor, lambda: 0.0)

    async def take_update(self, arrival: Arrival, *_: Any) -> pb.Ack:
        self.updates.append(content_of(arrival.spooled))
        return pb.Ack(code=pb.ACCEPTED)

    async def put(
        self, data: bytes, start: int = 0, stop: int | None = None, codec: str = "", silo: str = "a"
    ) -> pb.Ack:
        async def frames() -> AsyncIterator[bytes | pb.Commit]:
            yield data[start:stop]
            if stop is None:
                yield pb.Commit(digest=xxhash.xxh3_128(data).digest())

        return await self.receiver.put_update(
            silo, pb.UpdateHeader(length=len(data), codec=codec, offset=start), frames()
        )


@pytest.fixture
def folder(tmp_path: Path) -> WatchedFolder:
    return WatchedFolder(tmp_path / "spool")


@pytest.fixture
def server(folder: WatchedFolder) -> Iterator[SpoolingServer]:
    with ThreadPoolExecutor(1) as executor:
        yield SpoolingServer(folder, executor)


async def test_cut_uploads_are_nameless_noise_until_the_round_closes(
    server: SpoolingServer, folder: WatchedFolder
) -> None:
    for silo in "abcde":
        assert (await server.put(bytes(len(PLAIN)), stop=-1, silo=silo)).code == pb.TRY_AGAIN
    assert list(folder.path.iterdir()) == []
    blocks = np.frombuffer(b"".join(folder.on_disk()), "V16")
    assert len(set(blocks.tolist())) == 5 * len(PLAIN) // 16, "no key stream is used twice"
    server.uploads.close_round()
    assert folder.on_disk() == []


async def test_a_cut_upload_resumes_at_any_byte(server: SpoolingServer) -> None:
    await server.put(PLAIN, stop=300_007)
    assert await server.uploads.held("a", (0, 0, 0)) == 300_007
    assert (await server.put(PLAIN, start=300_007)).code == pb.ACCEPTED
    assert server.updates == [PLAIN]


async def test_a_compressed_update_is_decoded_as_in_memory(server: SpoolingServer, folder: WatchedFolder) -> None:
    await server.put(FRAME, codec=zstd.CODEC)
    codecs.as_sent("int8", LAYOUT, wanted := VALUES.copy().view(np.uint8))
    assert (server.updates, folder.on_disk()) == ([wanted.tobytes()], [])


async def test_a_refused_update_leaves_no_file(server: SpoolingServer, folder: WatchedFolder) -> None:
    for name, frame in MALFORMED.items():
        assert (await server.put(frame, codec=zstd.CODEC)).reason == pb.MALFORMED, name
    for last, reason in ((np.nan, pb.NOT_FINITE), (1e30, pb.OUT_OF_RANGE)):
        assert (await server.put(PLAIN[:-4] + np.float32(last).tobytes())).reason == reason
    assert (server.updates, folder.on_disk(), folder.errors) == ([], [], [])


@pytest.mark.parametrize("arrived", [0, 1000], ids=["at the first byte", "when it is decoded"])
async def test_a_silo_sends_again_after_a_full_disk(
    server: SpoolingServer, folder: WatchedFolder, arrived: int
) -> None:
    await server.put(FRAME, stop=arrived, codec=zstd.CODEC)
    folder.full = True
    assert (await server.put(FRAME, start=arrived, codec=zstd.CODEC)).code == pb.TRY_AGAIN
    assert (folder.on_disk(), [it.errno for it in folder.errors]) == ([], [errno.ENOSPC])
    assert await server.uploads.held("a", (0, 0, 0)) == 0
    folder.full = False
    assert (await server.put(FRAME, codec=zstd.CODEC)).code == pb.ACCEPTED


@pytest.mark.parametrize("codec", codecs.CODECS)
@pytest.mark.parametrize("more", [7, 8])
def test_pieces_decode_like_the_whole(folder: WatchedFolder, codec: str, more: int) -> None:
    """The last block of a region takes up to seven more values, also at the end of a piece."""
    arrays = {"w": np.resize(VALUES, 2**20 + more), "half": VALUES[:99].astype("bfloat16"), "n": np.arange(3)}
    layout = Layout.of(arrays)
    layout.pack(arrays, whole := layout.empty())
    sent = codecs.encoded(codec, layout, whole, folder.mapped)
    incoming = IncomingFile((0, 0, 0), len(sent), folder, 0.0)
    incoming.add(sent.data, 0.0)
    assert incoming.decode(codec, layout) == pytest.approx(codecs.as_sent(codec, layout, whole))
    assert content_of(incoming.file) == whole.tobytes()


@pytest.mark.parametrize("examples", [(10, 20, 37), (1, 3, 10**6)], ids=["similar", "unequal"])
def test_many_blocks_give_the_bits_of_the_sum_in_memory(folder: WatchedFolder, examples: tuple[int, ...]) -> None:
    """The reference's model is smaller than a block. The second silo sends buffers as differences, like old clients."""
    kinds = [("float32", False), ("bfloat16", False), ("float32", True), ("int16", False), ("int64", False)]
    down = Layout.build((str(n), dtype, (BLOCK + n + 1,), buffer) for n, (dtype, buffer) in enumerate(kinds))
    random = np.random.default_rng(0)

    def drawn(layout: Layout) -> np.ndarray:
        values = {it.name: random.normal(0, 3, it.shape).astype(it.dtype) for it in layout.tensors}
        layout.pack(values, flat := layout.empty())
        return flat

    start = drawn(down)
    plain, spooling = GlobalModel(job(), down, start.copy()), SpooledModel(job(), down, start, {}, folder.mapped)
    for model in (plain, spooling):
        model.open(RoundStart.of(1, dict(zip("abc", examples, strict=True)), 0.0))
    for silo, count in zip("abc", examples, strict=True):
        update, file = drawn(plain.query.up), folder.encrypted(plain.query.up.nbytes)
        file.append(update.data)
        assert spooling.examine_arrived(file) == plain.examine_arrived(update)
        event = UpdateArrived(silo, 1, 1, 1, 1, 1, False, 1.0, {})
        admitted = plain.admit(UpdateFacts(count, 1, 1, 1.0, {}), 0.7, count)
        spooling.add([(Arrival(event, update[:0], silo != "b", spooled=file), admitted)])
        plain.add([(Arrival(event, update, silo != "b"), admitted)])
    assert spooling.advance(3, ()) == plain.advance(3, ())
    assert spooling.model.tobytes() == plain.model.tobytes()
    assert folder.on_disk() == []


@pytest.mark.parametrize("event", ["full disk", "abandoned attempt", "lost acknowledgement"])
def test_no_update_outlives_its_round(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, event: str) -> None:
    monkeypatch.setattr("reference.deployment.SpoolFolder", WatchedFolder)
    played = Deployment(Case("FedAdam", event, dtype="bfloat16", spool=True), tmp_path)
    monkeypatch.setattr(played.model, "_allocate", None)  # restoring a checkpoint must need no more room
    while played.end is None:
        played.proceed()
        assert len(played.spool.on_disk()) <= len(played.accepted)
    assert (played.end.outcome, played.happened, played.spool.on_disk()) == ("Complete", True, [])


def test_an_update_that_changes_on_the_disk_costs_one_attempt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("reference.deployment.SpoolFolder", WatchedFolder)
    sound, damaged = (Deployment(Case("FedAdam", buffers=True, spool=True), tmp_path / name) for name in "ab")
    while not (damaged.rounds and len(damaged.accepted) == 1):
        damaged.proceed()
    os.pwrite(damaged.spool.files[-1].fileno(), bytes([damaged.spool.on_disk()[0][8] ^ 1]), 8)
    for played in (sound, damaged):
        played.run()
    assert [it["reason"] for it in damaged.board.rounds if it["outcome"] != "Committed"] == ["CheckpointFailed"]
    assert damaged.model.model.tobytes() == sound.model.model.tobytes()


@pytest.mark.parametrize("full", [False, True])
async def test_a_running_download_never_gets_the_next_model(folder: WatchedFolder, full: bool) -> None:
    model = ServedModel(LAYOUT, VALUES.copy().view(np.uint8), 0, 10, allocate=folder.mapped)
    await model.publish(0)
    _, download = frames_after(await model.fetch(0), 0)
    folder.full = full
    model.before_change()()
    model.buffer[:] = 1
    assert b"".join(map(payload, download)) == (bytes(len(PLAIN)) if full else PLAIN)
