"""The checks of the optional feature ``counts-participations``, which a job with ``maxParticipations`` needs."""

import asyncio
from collections.abc import Awaitable
from typing import Any

from umbel.common.contracts.protocol_features import COUNTS_PARTICIPATIONS
from umbel.conformance.played_server import PlayedSession
from umbel.conformance.scenario import ACCEPTED, QUIET_SECONDS, ClientFault, Scenario
from umbel.privacy.terms import NoiseTerms
from umbel.wire import umbel_pb2 as pb

BOUND = 2
TERMS = NoiseTerms(unit="Member", epsilon=2.0, delta=1e-6, clip=1.0, rounds=10, evaluations=0).with_bound(BOUND)


async def counts(scenario: Scenario) -> None:
    """counts its participations on disk and keeps to maxParticipations, if it offers that"""
    session = await _join_bounded_job(scenario)
    if session is None:
        return
    scenario.give(session, 1)
    await scenario.update(session, 1)  # never answered, but the server has seen it

    await scenario.restart()
    session = await scenario.session()
    hello = (await scenario.message(session, "hello")).hello
    await _expect_left(scenario, session, hello, BOUND - 1, "after one task and a restart")
    await scenario.round(session, 2)
    scenario.give(session, 3)
    await _expect_decline(scenario, session)


async def recounts(scenario: Scenario) -> None:
    """counts a task again if it is repeated after its result was accepted, if it counts participations"""
    session = await _join_bounded_job(scenario)
    if session is None:
        return
    # A task that arrives before the answer to its update is still the open one. So the task is sent until it is taken.
    await scenario.round(session, 1)
    for _ in range(BOUND - 1):
        (await _repeat_task(scenario, session, scenario.update(session, 1))).answer.set_result(ACCEPTED)
    await _repeat_task(scenario, session, _expect_decline(scenario, session))


async def remembers(scenario: Scenario) -> None:
    """joins no second job with differential privacy, also after a restart, if it counts participations"""
    if not scenario.in_pool:
        scenario.note = "not tested, because it needs a job with spec.pool"
        return
    session = await _join_bounded_job(scenario)
    if session is None:
        return
    await scenario.round(session, 1)
    await scenario.restart()

    answers: list[pb.ClientMessage | None] = []

    async def offer_another_job() -> None:
        session = await scenario.server.sessions.get()
        if first := await session.messages.get():
            scenario.send_welcome(session, first.hello, noise_json=TERMS.text, uid="another-job")
            answers.append(await session.messages.get())

    await scenario.happens(offer_another_job(), scenario.patience)  # the client may also exit, or stay away
    if any(answer and answer.HasField("declare") for answer in answers):
        raise ClientFault("it joined a second job after a restart; by default it must spend only one privacy budget")


async def _join_bounded_job(scenario: Scenario) -> PlayedSession | None:
    """Returns the client's first session, or None if the client does not count participations."""
    session = await scenario.session()
    hello = (await scenario.message(session, "hello")).hello
    if COUNTS_PARTICIPATIONS not in hello.features:
        scenario.note = f"it does not offer {COUNTS_PARTICIPATIONS}, so it cannot join a job with maxParticipations"
        return None
    await _expect_left(scenario, session, hello, BOUND, "before its first task")
    return session


async def _repeat_task[Value](scenario: Scenario, session: PlayedSession, reaction: Awaitable[Value]) -> Value:
    """Sends the task of round 1 until the client reacts, and returns the result of ``reaction``."""
    reacting = asyncio.ensure_future(reaction)
    try:
        while not reacting.done():
            scenario.give(session, 1)
            await asyncio.wait([reacting], timeout=QUIET_SECONDS)
        return reacting.result()
    finally:
        reacting.cancel()


async def _expect_left(scenario: Scenario, session: PlayedSession, hello: pb.Hello, expected: int, when: str) -> None:
    left = (await scenario.welcome(session, hello, noise_json=TERMS.text)).participations_left
    if left != expected:
        raise ClientFault(f"participations_left is {left} {when}; with a bound of {BOUND} it must be {expected}")


async def _expect_decline(scenario: Scenario, session: PlayedSession) -> None:
    message = asyncio.ensure_future(scenario.news(session))
    update = asyncio.ensure_future(scenario.server.updates.get())
    try:
        either: list[asyncio.Future[Any]] = [message, update]
        await scenario.within(asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED), "an answer to the third task")
        answer = None if update.done() else message.result()
        if answer is None or answer.decline.reason != pb.DECLINE_BUDGET_SPENT:
            raise ClientFault("it did not decline a task beyond maxParticipations with DECLINE_BUDGET_SPENT")
    finally:
        message.cancel()
        update.cancel()
