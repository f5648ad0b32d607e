"""`umbel conformance` finds nothing wrong with the client in C, also when the line breaks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import xxhash
from click.testing import CliRunner

from umbel.cli.conformance import conformance_command
from umbel.conformance import checks, runner
from umbel.conformance.stage import GRACE_SECONDS, Fault, Stage
from umbel.rounds import actions as do
from umbel.server import messages
from umbel.wire import http_model
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Broadcast, Bytes, Refusal

from .mixed import EXAMPLE, build

pytestmark = pytest.mark.process
HELD = 1000  # bytes that have arrived when a transfer breaks off
AWAY_SECONDS = 8.0


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(tmp_path_factory.mktemp("c") / "source")


def run(program: Path, folder: Path, data: str, *more: str) -> str:
    """Returns the output, after all checks were right."""
    (folder / "digits.txt").write_text(data)
    client = [program, "--server", "{url}", "--server-name", "{name}", "--tls", "{tls}", "--out", "{folder}/model.bin"]
    arguments = ["--transport", "http", EXAMPLE / "job.yaml", "--", *client, "--data", folder / "digits.txt", *more]
    done = CliRunner().invoke(conformance_command, [str(word) for word in arguments], standalone_mode=False)
    assert done.return_value == 0, done.output
    return done.output


def test_the_client_in_c_does_everything_right(program: Path, tmp_path: Path) -> None:
    said = run(program, tmp_path, f"0 {' '.join(['1'] * 64)}\n1 {' '.join(['9'] * 64)}\n")
    assert f"{len(runner.names())} of {len(runner.names())} checks are right" in said


async def downloads(stage: Stage) -> None:
    """goes on with a download that broke off"""
    session, whole, starts = await stage.join(), http_model.pieces, list[int]()

    def broken(model: Broadcast, start: int, stop: int) -> Iterator[memoryview]:
        starts.append(start)
        yield from whole(model, start, stop if start else HELD)
        if not start:
            raise ConnectionResetError

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(http_model, "pieces", broken)
        stage.give(session, 1)
        (await stage.update(session, 1)).answer.set_result(checks.ACCEPTED)
    if starts != [0, HELD]:
        raise Fault(f"its downloads began at {starts}")


async def uploads(stage: Stage) -> None:
    """goes on with an upload that broke off"""
    session, done, first = await stage.join(), asyncio.Event(), bytearray()

    async def held(silo: str, header: pb.UpdateHeader) -> int:
        return HELD

    async def put(silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> pb.Ack:
        data = bytearray()
        async for frame in frames:
            if isinstance(frame, pb.Commit):
                digest = frame.digest
                break
            data += frame
        if not first:
            first.extend(data)
            raise Refusal("UNAVAILABLE", "this check breaks the upload off")
        if header.offset == HELD and data == first[HELD:] and digest == xxhash.xxh3_128(first).digest():
            done.set()
        return checks.ACCEPTED

    stage.server.get_held, stage.server.put_update = held, put  # type: ignore[method-assign]
    stage.give(session, 1)
    await stage.within(done.wait(), "the rest of the update")


async def persists(stage: Stage) -> None:
    """sends its update again and again while the round is open"""
    session, counted = await stage.join(), stage.server.put_update
    now = asyncio.get_running_loop().time
    back: list[float] = []

    async def away(silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> pb.Ack:
        back[:] = back or [now() + AWAY_SECONDS]
        if now() < back[0]:
            raise Refusal("UNAVAILABLE", "the line is back in a moment")
        return await counted(silo, header, frames)

    stage.server.put_update = away  # type: ignore[method-assign]
    stage.give(session, 1)
    (await stage.update(session, 1)).answer.set_result(checks.ACCEPTED)


async def yields(stage: Stage) -> None:
    """gives an update up after Cancel, and when the time of its task is over"""
    session, counted, tries = await stage.join(), stage.server.put_update, asyncio.Queue[int]()
    send = session.send

    async def away(silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> pb.Ack:
        tries.put_nowait(header.round)
        if header.round < 3:
            raise Refusal("UNAVAILABLE", "the line is away for these rounds")
        return await counted(silo, header, frames)

    def hurried(message: pb.ServerMessage) -> None:
        message.task.seconds_left = 4  # the training takes 2
        send(message)

    stage.server.put_update = away  # type: ignore[method-assign]
    stage.give(session, 1)
    await stage.within(tries.get(), "an update")
    session.send(messages.cancel(do.SendCancel("", 0, 1, 1, False)))
    session.send = hurried  # type: ignore[method-assign]
    stage.give(session, 2)
    while await stage.within(tries.get(), "the update of round 2") == 1:
        pass
    await asyncio.sleep(6)
    late = tries.qsize()
    await asyncio.sleep(6)
    if tries.qsize() > late:
        raise Fault("it sends an update for which it is too late")
    session.send = send  # type: ignore[method-assign]
    stage.give(session, 3)
    (await stage.update(session, 3)).answer.set_result(checks.ACCEPTED)


async def keeps(stage: Stage) -> None:
    """does not train again for a task that comes again in a new session"""
    session, counted, tried = await stage.join(), stage.server.put_update, asyncio.Event()

    async def away(silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> pb.Ack:
        tried.set()
        raise Refusal("UNAVAILABLE", "the line is back in a moment")

    stage.server.put_update = away  # type: ignore[method-assign]
    stage.give(session, 1)
    await stage.within(tried.wait(), "an update")
    session.end()
    session = await stage.join()
    stage.server.put_update = counted  # type: ignore[method-assign]
    stage.give(session, 1)
    session.send(messages.wrap_up(do.SendWrapUp("", 0, 1, 1, GRACE_SECONDS)))  # a new training would end early
    update = await stage.update(session, 1)
    update.answer.set_result(checks.ACCEPTED)
    if update.header.steps_done != update.header.steps_planned:
        raise Fault("it trained again")


async def slows(stage: Stage) -> None:
    """waits longer each time when the server is not ready"""
    count = 0
    try:
        async with asyncio.timeout(10):
            while True:
                session = await stage.server.sessions.get()
                count += 1
                session.send(pb.ServerMessage(refused=messages.refused("NOT_READY")))
                session.end()
    except TimeoutError:
        pass
    if count > 12:  # the pauses before so many have 2 minutes on average
        raise Fault(f"it came {count} times in 10 s")


@pytest.mark.parametrize("check", [downloads, uploads, persists, yields, keeps, slows], ids=lambda it: it.__name__)
def test_what_breaks_off_goes_on(
    check: checks.Check, program: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checks, "CHECKS", (check,))
    monkeypatch.setattr(checks, "IMPOSTORS", ())
    run(program, tmp_path, f"0 {' '.join(['1'] * 64)}\n" * 1000, "--pause", "20")
