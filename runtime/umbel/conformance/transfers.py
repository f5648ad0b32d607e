"""Checks in which a model or an update does not get through at the first try."""

import asyncio

from umbel.conformance.scenario import ACCEPTED, AGAIN, CLOSED, ClientFault, Scenario
from umbel.wire import umbel_pb2 as pb

RETRY_SECONDS = 1.5  # longer than the pause before a first retry
TASK_SECONDS = 1.0  # the time limit of a task that is meant to expire
WATCHED_SECONDS = 3.0  # long enough for a client that keeps retrying to do so several times
TOO_OFTEN = 3  # tries after Cancel; fewer may have begun before the client heard it


async def verifies(scenario: Scenario) -> None:
    """fetches the model again if its digest is wrong"""
    session = await scenario.join()
    scenario.server.damages_download = True
    await scenario.round(session, 1)
    if len(scenario.server.fetches) < 2:
        raise ClientFault("it trained a corrupt model; compare the digest of the bytes with model_digest")


async def downloads(scenario: Scenario) -> None:
    """continues or repeats a download that broke off"""
    session = await scenario.join()
    scenario.server.cuts_download = True
    await scenario.round(session, 1)
    if len(scenario.server.fetches) < 2:
        raise ClientFault("it trained with a part of the model")
    if not scenario.server.continued:
        scenario.note = "it restarted at byte 0; resuming is optional"
    elif len(scenario.server.fetches) > 2:
        scenario.note = "it resumed, but then requested the model again"


async def skips(scenario: Scenario) -> None:
    """waits for the next task if the model is NOT_FOUND"""
    session = await scenario.join()
    scenario.server.oldest_model = 1
    scenario.give(session, 1)
    await scenario.within(scenario.server.asked.wait(), "a request for the model")
    await scenario.round(session, 2, late=1)


async def repeats(scenario: Scenario) -> None:
    """sends the same update again if the answer is TRY_AGAIN"""
    session = await scenario.join()
    scenario.give(session, 1)
    first = await scenario.update(session, 1)
    first.answer.set_result(AGAIN)
    second = await scenario.update(session, 1)
    second.answer.set_result(ACCEPTED)
    if first.data != second.data:
        raise ClientFault("the second update differs from the first; training must not be repeated")


async def resends(scenario: Scenario) -> None:
    """sends the update again if the transfer breaks off"""
    session = await scenario.join()
    scenario.server.to_cut = 1
    scenario.give(session, 1)
    (await scenario.update(session, 1)).answer.set_result(ACCEPTED)


async def uploads(scenario: Scenario) -> None:
    """continues an upload where GetHeld says, or repeats it"""
    session = await scenario.join()
    scenario.give(session, 1)
    first = await scenario.update(session, 1)
    scenario.server.held = first.data[: len(first.data) // 2]
    first.answer.set_result("UNAVAILABLE")
    update = await scenario.update(session, 1)
    if update.header.offset:
        scenario.server.held = b""  # as if the memory was needed
        update.answer.set_result(AGAIN)
        update = await scenario.update(session, 1)
    else:
        scenario.note = "it restarted at byte 0; resuming is optional"
    update.answer.set_result(ACCEPTED)


async def persists(scenario: Scenario) -> None:
    """tries again after UNAVAILABLE, RESOURCE_EXHAUSTED and DEADLINE_EXCEEDED"""
    session = await scenario.join()
    scenario.give(session, 1)
    for status in ("UNAVAILABLE", "RESOURCE_EXHAUSTED", "DEADLINE_EXCEEDED"):
        (await scenario.update(session, 1)).answer.set_result(status)
    (await scenario.update(session, 1)).answer.set_result(ACCEPTED)


async def desists(scenario: Scenario) -> None:
    """does not try again after PERMISSION_DENIED"""
    session = await scenario.join()
    scenario.give(session, 1)
    (await scenario.update(session, 1)).answer.set_result("PERMISSION_DENIED")
    await _not_again(scenario, "PERMISSION_DENIED")


async def drops(scenario: Scenario) -> None:
    """drops an update that comes too late, and takes the next task"""
    await _goes_on_after(scenario, CLOSED)


async def concedes(scenario: Scenario) -> None:
    """drops an update that is REJECTED, and takes the next task"""
    await _goes_on_after(scenario, pb.Ack(code=pb.REJECTED, reason=pb.OUT_OF_RANGE))


async def keeps(scenario: Scenario) -> None:
    """does not train again for a task that comes again in a new session"""
    session = await scenario.join()
    scenario.give(session, 1)
    first = await scenario.update(session, 1)
    scenario.server.blocked_round = 1
    first.answer.set_result("UNAVAILABLE")
    session.end()
    session = await scenario.join()
    scenario.server.blocked_round = None
    scenario.give(session, 1)
    scenario.wrap_up(session, 1)  # a new training ends early, and so has another result
    second = await scenario.update(session, 1)
    second.answer.set_result(ACCEPTED)
    if first.data != second.data:
        raise ClientFault("it trained again; keep the result of a task until the server has answered")


async def yields(scenario: Scenario) -> None:
    """stops repeating an update after Cancel"""

    async def again_and_again() -> None:
        for _ in range(TOO_OFTEN):
            await scenario.server.blocked.get()

    session = await scenario.join()
    scenario.give(session, 1)
    first = await scenario.update(session, 1)
    scenario.server.blocked_round = 1
    scenario.cancel(session, 1)
    await asyncio.sleep(0.5)  # Cancel takes another connection than the answer
    first.answer.set_result("UNAVAILABLE")
    if await scenario.happens(again_and_again(), WATCHED_SECONDS):
        raise ClientFault("it keeps sending the update of a task that was cancelled")
    await scenario.round(session, 2, late=1)


async def expires(scenario: Scenario) -> None:
    """takes the next task after one whose time ran out before its update got through"""
    session = await scenario.join()
    scenario.server.blocked_round = 1
    scenario.give(session, 1, seconds=TASK_SECONDS)
    await asyncio.sleep(TASK_SECONDS + RETRY_SECONDS)
    scenario.server.blocked = asyncio.Queue()
    if await scenario.happens(scenario.server.blocked.get(), WATCHED_SECONDS):
        scenario.note = "it sent its update after the deadline; watching seconds_left is optional"
    scenario.cancel(session, 1)
    await scenario.round(session, 2, late=1)


async def _goes_on_after(scenario: Scenario, answer: pb.Ack) -> None:
    session = await scenario.join()
    scenario.give(session, 1)
    (await scenario.update(session, 1)).answer.set_result(answer)
    await _not_again(scenario, pb.AckCode.Name(answer.code))
    await scenario.round(session, 2)


async def _not_again(scenario: Scenario, answer: str) -> None:
    if await scenario.happens(scenario.server.updates.get(), RETRY_SECONDS):
        raise ClientFault(f"it sent the update again after {answer}")
