"""Checks of a job's usual course, from Hello to its end."""

import asyncio
from typing import Any

from umbel.common.contracts import job_states
from umbel.conformance.scenario import ACCEPTED, GRACE_SECONDS, ClientFault, NotImplementedByClient, Scenario
from umbel.rounds.reasons import TOO_MANY_ABANDONED
from umbel.server import messages
from umbel.wire import umbel_pb2 as pb

LATER = pb.ServerMessage.FromString(b"\x7a\x02\x08\x01")  # field 15: a message that a later version may send


async def joins(scenario: Scenario) -> None:
    """says Hello, and how many examples it has"""
    await scenario.join()


async def trains(scenario: Scenario) -> None:
    """fetches the model, trains, and sends a whole and correct update"""
    session = await scenario.join()
    scenario.give(session, 1)
    (await scenario.update(session, 1)).answer.set_result(ACCEPTED)
    if not scenario.server.fetches:
        raise ClientFault("it did not fetch the model")


async def subtracts(scenario: Scenario) -> None:
    """sends the difference to the model that it received, not the trained model"""
    session = await scenario.join()
    scenario.give(session, 1)
    first = await scenario.update(session, 1)
    first.answer.set_result(ACCEPTED)
    model = scenario.far_model(first)
    scenario.serve(model)
    scenario.give(session, 2)
    second = await scenario.update(session, 2)
    second.answer.set_result(ACCEPTED)
    if scenario.is_near(second, model):
        raise ClientFault("the update is the trained model; subtract the received one")


async def regularises(scenario: Scenario) -> None:
    """adds the proximal term of FedProx, or declines"""
    updates = []
    for epoch, mu in ((1, 0.1), (2, 0.0)):  # the same round twice, so that its random numbers are the same
        session = await scenario.join(epoch)
        scenario.give(session, 1, epoch=epoch, mu=mu)
        try:
            update = await scenario.update(session, 1, epoch=epoch)
        except NotImplementedByClient:
            scenario.note = "it declines, and so cannot take part in a job with FedProx"
            return
        update.answer.set_result(ACCEPTED)
        if update.header.gradients or update.header.steps_done < 2:
            scenario.note = "not tested, because the term is zero in the first step, and it has reported no second one"
            return
        updates.append(update.data)
        session.end()
    if updates[0] == updates[1]:
        raise ClientFault("mu does not change its update; add the term, or decline with DECLINE_UNSUPPORTED")


async def evaluates(scenario: Scenario) -> None:
    """evaluates a model, or declines"""
    session = await scenario.join()
    scenario.give(session, 1, evaluation=True)
    declined = asyncio.ensure_future(scenario.news(session))
    report = asyncio.ensure_future(scenario.server.evaluations.get())
    try:
        either: list[asyncio.Future[Any]] = [declined, report]
        first = asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        await scenario.within(first, "an evaluation")
        if not report.done():
            message = declined.result()
            if message is None or message.WhichOneof("kind") != "decline":
                raise ClientFault("it neither sent an evaluation nor declined")
            if message.decline.phase != pb.EVALUATE:
                raise ClientFault("the phase in Decline is not EVALUATE")
        elif (evaluation := report.result()).num_examples < 1 or (
            evaluation.epoch,
            evaluation.round,
            evaluation.attempt,
        ) != (1, 1, 1):
            raise ClientFault("num_examples of the evaluation is below 1, or its token does not match the task")
    finally:
        declined.cancel()
        report.cancel()


async def cancels(scenario: Scenario) -> None:
    """takes the next task after Cancel"""
    session = await scenario.join()
    scenario.give(session, 1)
    scenario.cancel(session, 1)
    scenario.give(session, 2)
    (await scenario.update(session, 2, late=1)).answer.set_result(ACCEPTED)  # it may have been sent before Cancel came


async def ignores(scenario: Scenario) -> None:
    """ignores a message of a later version while it trains"""
    session = await scenario.join()
    scenario.give(session, 1)
    session.send(LATER)
    (await scenario.update(session, 1)).answer.set_result(ACCEPTED)
    scenario.give(session, 2)
    (await scenario.update(session, 2)).answer.set_result(ACCEPTED)


async def hurries(scenario: Scenario) -> None:
    """sends what it has when the time is running out"""
    session = await scenario.join()
    scenario.give(session, 1)
    arrived = asyncio.ensure_future(scenario.update(session, 1))
    try:
        early, _ = await asyncio.wait([arrived], timeout=2.0)
        scenario.wrap_up(session, 1)
        done, _ = await asyncio.wait([arrived], timeout=GRACE_SECONDS)
    finally:
        arrived.cancel()
    if early:
        scenario.note = "not tested, because its training took less than 2 s"
    if not done:
        raise ClientFault(f"no update arrived within {GRACE_SECONDS:g} s after WrapUp")
    arrived.result().answer.set_result(ACCEPTED)


async def returns(scenario: Scenario) -> None:
    """reconnects when the session breaks, even if the server has restarted"""
    (await scenario.join()).end()
    session = await scenario.join(epoch=2)
    scenario.give(session, 1, epoch=2)
    (await scenario.update(session, 1, epoch=2)).answer.set_result(ACCEPTED)


async def finishes(scenario: Scenario) -> None:
    """stores the final model, says so, and ends with exit code 0"""
    session = await scenario.join()
    scenario.give(session, 1)
    (await scenario.update(session, 1)).answer.set_result(ACCEPTED)
    session.send(scenario.finished())
    await scenario.message(session, "stored")
    session.end()
    status = await _exit_code(scenario)
    if status:
        raise ClientFault(f"its process exited with code {status}: {scenario.last_line()}")


async def ends(scenario: Scenario) -> None:
    """ends without a model if the job has Failed"""
    session = await scenario.join()
    session.send(messages.finished(job_states.FAILED, TOO_MANY_ABANDONED, version=0, digest=""))
    session.end()
    await _exit_code(scenario)
    if scenario.server.fetches:
        raise ClientFault("it fetched a model, although has_model of Finished is not set")


async def _exit_code(scenario: Scenario) -> int:
    try:
        async with asyncio.timeout(scenario.patience):
            return await scenario.process.wait()
    except TimeoutError:
        raise ClientFault("its process keeps running after the job has finished") from None
