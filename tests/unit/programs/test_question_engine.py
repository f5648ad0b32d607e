"""A sum needs every silo."""

import asyncio
import time
from types import SimpleNamespace
from typing import Any

import pytest
from unit.manifest.program_manifests import OWN, manifest

from umbel.aggregation.fixed_point import decode, encode
from umbel.core.questions.answering import Answer
from umbel.core.questions.engine import ProgramProgress, QuestionEngine
from umbel.job import parse, resolve
from umbel.programs.replies import Replies
from umbel.rounds import events as ev
from umbel.sdk.questions import Refusal
from umbel.server.members.sessions import Sessions
from umbel.server.programs.question_driver import QuestionDriver
from umbel.server.telemetry.silo_table import SiloTable
from umbel.server.telemetry.traffic import Traffic
from umbel.wire import umbel_pb2 as pb


def asking(connected: str = "abc", active: float = 0, **spec: Any) -> QuestionEngine:
    job = resolve(parse(manifest("abc", app=OWN, rounds={"timeoutSeconds": 10}, **spec)))
    inquiry = QuestionEngine(job.spec, ProgramProgress(active=active), 0, listed=True)
    for silo in connected:
        inquiry.joined(silo)
    inquiry.ask("count", 0)
    return inquiry


def answer(value: int) -> Answer:
    return Answer(*encode({"n": value}, 3))


def test_a_question_waits_for_the_last_silo_without_a_timeout() -> None:
    inquiry = asking("ab")
    assert not inquiry.advance(5000)
    assert (inquiry.view(5000).phase, inquiry.view(5000).reason) == ("Gathering", "QuorumNotConnected")
    inquiry.joined("c")
    assert inquiry.advance(5001) == ["a", "b", "c"]
    assert not inquiry.advance(5002)


def test_a_silo_that_returns_is_asked_again_and_counts_once() -> None:
    inquiry = asking()
    inquiry.advance(0)
    for silo, value in (("a", 1), ("a", 1), ("b", 10), ("z", 7)):
        assert inquiry.take(silo, 1, 1, answer(value), 1) is None
    for silo in "bc":
        inquiry.left(silo)
        inquiry.joined(silo)
    assert inquiry.advance(2) == ["c"]
    tally = inquiry.take("c", 1, 1, answer(100), 3)
    assert tally is not None
    assert decode(tally.total().form, tally.total().words)["n"] == 111


def test_an_abandoned_attempt_leaves_nothing_and_the_third_ends_the_job() -> None:
    inquiry = asking()
    inquiry.advance(0)
    inquiry.take("a", 1, 1, answer(1), 1)
    assert inquiry.advance(10) == ["a", "b", "c"]
    assert not inquiry.awaits("b", 1, 1)
    inquiry.advance(20)
    inquiry.take("a", 1, 3, answer(1), 21)
    assert not inquiry.advance(30)
    assert (inquiry.saved.outcome, inquiry.saved.reason) == ("Failed", "TooManyAbandoned")
    assert inquiry.saved.message.startswith("2 of 3 silos did not answer count")


def test_suspension_costs_neither_attempts_nor_active_time() -> None:
    inquiry = asking(active=50, activeDeadlineSeconds=56)
    for start in range(0, 5000, 1000):
        assert inquiry.advance(start) == ["a", "b", "c"]
        inquiry.handle(ev.Suspended(), start + 1)
        assert not inquiry.advance(start + 999)
        inquiry.handle(ev.Resumed(), start + 1000)
    inquiry.advance(5001)
    assert inquiry.saved.reason == "DeadlineExceeded"


def test_a_removed_member_is_waited_for_and_a_stranger_never_counts() -> None:
    inquiry = asking()
    inquiry.handle(ev.MembersChanged(frozenset("abz")), 0)
    assert not inquiry.advance(0)
    assert [silo for silo in "abcz" if inquiry.is_member(silo)] == ["a", "b"]


def test_a_program_that_neither_asks_nor_ends_fails() -> None:
    inquiry = asking()
    inquiry.computes(3)
    inquiry.advance(12)
    assert not inquiry.saved.outcome
    inquiry.advance(13)
    assert "infinite loop" in inquiry.saved.message


async def test_a_small_question_takes_one_message_each_way() -> None:
    """The link has no connection, so a transfer of payload or answer would raise."""
    job = resolve(parse(manifest("abc", app=OWN)))
    sessions, inquiry, sent = Sessions(), QuestionEngine(job.spec, ProgramProgress(), time.monotonic(), listed=True), []
    driver = QuestionDriver(inquiry, 1, sessions, Traffic(), lambda: None)
    channels = [sessions.open(silo) for silo in "abc"]
    for channel in channels:
        driver.join(channel)
    asked = asyncio.ensure_future(driver.ask("count", b"payload"))

    async def answered(job: str, name: str, payload: bytes) -> Answer:
        return answer(len(payload))

    async def send(message) -> None:
        sent.append(message.answer)

    for channel in channels:
        question = (await anext(channel)).question
        await Replies(SimpleNamespace(answer=answered), object).reply(SimpleNamespace(send=send), "uid", question)
        driver.take(channel.silo, 1, sent[-1].number, sent[-1].attempt, Answer.from_bytes(sent[-1].body))
    total = (await asked).total()
    assert (decode(total.form, total.words)["n"], len(sent), [len(it.queue) for it in channels]) == (21, 3, [0, 0, 0])


async def test_a_repeated_question_gets_the_first_answer() -> None:
    """Otherwise an answer that takes longer than one attempt would never arrive."""
    answers, sent = iter(map(answer, (1, 2, 3))), []

    async def answered(job: str, name: str, payload: bytes) -> Answer:
        return next(answers)

    async def send(message) -> None:
        sent.append(message.answer.body)

    replies = Replies(SimpleNamespace(answer=answered), object)
    for number, attempt in ((1, 1), (1, 2), (2, 1)):
        question = pb.Question(name="count", epoch=1, number=number, attempt=attempt)
        await replies.reply(SimpleNamespace(send=send), "uid", question)
    assert sent == [answer(value).to_bytes() for value in (1, 1, 2)]


@pytest.mark.parametrize(("outcome", "blamed"), [("Complete", False), ("Failed", True)])
def test_an_unknown_question_is_a_failure_only_if_the_job_fails(outcome: str, blamed: bool) -> None:
    """An analysis asks silos of an earlier release questions that they do not know, and goes on."""
    sessions = Sessions(SiloTable(resolve(parse(manifest("abc", app=OWN))), {}))
    driver = QuestionDriver(inquiry := asking(), 1, sessions, Traffic(), lambda: None)
    inquiry.advance(0)
    driver.take("a", 1, inquiry.question.number, inquiry.question.attempt, Refusal("UnknownQuestion"))
    assert bool(sessions.silos.rows(outcome)[0].failure) == blamed


def test_a_silo_that_goes_back_into_its_queue_costs_no_attempt() -> None:
    inquiry = asking()
    for attempt in range(1, 6):
        now = 100.0 * attempt
        inquiry.handle(ev.QueuedChanged(frozenset()), now)
        inquiry.joined("c")
        assert inquiry.advance(now) == ["a", "b", "c"]
        for silo in "ab":
            inquiry.take(silo, 1, attempt, answer(1), now)
        inquiry.left("c")
        inquiry.handle(ev.QueuedChanged(frozenset("c")), now)
        assert not inquiry.advance(now + 10)
        view = inquiry.view(now + 10)
        assert (view.phase, view.reason, view.queued) == ("Gathering", "WaitingForQueuedSilos", 1)
        assert view.message.endswith("a sum needs all silos connected at the same time")


def test_an_attempt_counts_if_a_connected_silo_has_not_answered_either() -> None:
    inquiry = asking()
    inquiry.advance(0)
    inquiry.left("c")
    inquiry.handle(ev.QueuedChanged(frozenset("c")), 1)
    inquiry.advance(10)
    assert inquiry.question is not None
    assert inquiry.question.failures == 1


def without_a_timeout() -> QuestionEngine:
    """Returns an open question that only the silo c has not answered."""
    inquiry = QuestionEngine(resolve(parse(manifest("abc", app=OWN))).spec, ProgramProgress(), 0, listed=True)
    for silo in "abc":
        inquiry.joined(silo)
    inquiry.ask("count", 0)
    inquiry.advance(0)
    for silo in "ab":
        inquiry.take(silo, 1, 1, answer(1), 0)
    return inquiry


def test_a_question_is_extended_once_for_a_connected_silo() -> None:
    inquiry = without_a_timeout()
    assert not inquiry.advance(86_399)
    assert (inquiry.view(86_399).reason, inquiry.view(86_399).seconds_left) == ("Extended", 1)
    assert inquiry.advance(86_400) == ["a", "b", "c"]
    assert inquiry.advance(86_400 + 600) == ["a", "b", "c"], "c has missed its extension"


def test_a_question_is_not_extended_for_a_dead_silo() -> None:
    inquiry = without_a_timeout()
    inquiry.advance(3600)
    inquiry.left("c")
    inquiry.advance(3659)
    assert inquiry.view(3659).attempt == 1
    inquiry.advance(3660)
    assert inquiry.view(3660).attempt == 2


def test_a_question_is_not_extended_for_a_client_that_keeps_restarting() -> None:
    inquiry = without_a_timeout()
    for _ in range(3):
        inquiry.joined("c", reconnected=False)
    assert inquiry.advance(600) == ["a", "b", "c"]
