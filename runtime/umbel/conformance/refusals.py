"""Checks in which the server refuses a session, or cannot be trusted."""

import asyncio

from umbel.conformance.scenario import ClientFault, Scenario

REST_SECONDS = 3.0
# A client that keeps the protocol's pauses reconnects this often within this time in only one of 100 million runs.
TOO_OFTEN = 9
COUNTED_SECONDS = 3.0


async def obeys(scenario: Scenario, reason: str) -> None:
    """stays away after the refusal"""  # the reason follows
    after_hello = reason in ("NOT_A_MEMBER", "NO_COMMON_VERSION")
    session = await (scenario.greeted() if after_hello else scenario.join())
    session.refuse(reason)
    await scenario.nobody_comes("it reconnected after a permanent refusal")


async def waits(scenario: Scenario) -> None:
    """comes back after the refusals NOT_READY and SHUTTING_DOWN"""
    (await scenario.greeted()).refuse("NOT_READY")
    (await scenario.join()).refuse("SHUTTING_DOWN")
    await scenario.join(epoch=2)


async def slows(scenario: Scenario) -> None:
    """pauses between its tries while the server is not ready"""

    async def again_and_again() -> None:
        for _ in range(TOO_OFTEN):
            session = await scenario.server.sessions.get()
            await session.messages.get()
            session.refuse("NOT_READY")

    (await scenario.greeted()).refuse("NOT_READY")
    if await scenario.happens(again_and_again(), COUNTED_SECONDS):
        raise ClientFault(f"it reconnected {TOO_OFTEN} times within {COUNTED_SECONDS:g} s; it must back off")


async def rests(scenario: Scenario) -> None:
    """stays away for the seconds of the refusal COME_BACK, and then comes back"""
    session = await scenario.join()
    now = asyncio.get_running_loop().time
    session.refuse("COME_BACK", REST_SECONDS)
    earliest = now() + 0.95 * REST_SECONDS  # its clock may be coarse
    await scenario.session()
    if now() < earliest:
        early = f"it reconnected before the {REST_SECONDS:g} s were over"
        if scenario.in_pool:
            raise ClientFault(early)
        scenario.note = f"{early}; as a device of a pool it would have to wait"


async def distrusts(scenario: Scenario) -> None:
    """does not talk to a server that has another"""  # what is wrong about its certificate follows
    await scenario.nobody_comes("it opened a session with a server that it cannot trust")
