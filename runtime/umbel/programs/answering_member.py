"""Keeps the session of a silo that answers questions, and dials again until the job has ended."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.link import Link
from umbel.client.messages import PROTOCOL_VERSIONS, declare, hello
from umbel.client.protection import Protection
from umbel.client.session import Refused, Timing, raise_refusal
from umbel.core.questions.answering import QUESTIONS
from umbel.privacy.terms import SECURE_AGGREGATION, PrivacyFile
from umbel.programs.answering_code import AnsweringCode
from umbel.programs.replies import Replies
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Connection, TransportError

log = logging.getLogger("umbel.client")


def agreed_context(approved: PrivacyFile, welcome: pb.Welcome, silo: str = "") -> dict[str, Any]:
    """Returns the fields of `QuestionContext` that the job decides. Raises Refused if it is not the approved job.

    An analysis that equals the approved one is used in the server's order of keys, so that both sides agree on it.
    """
    terms, served = approved.terms, welcome.program
    if not welcome.HasField("program") or welcome.protocol_version not in PROTOCOL_VERSIONS:
        raise Refused("the server asks no questions that this client knows; give --privacy the file of its job")
    try:
        analysis, config = json.loads(served.analysis_json), dict(json.loads(welcome.config_json))
    except (ValueError, TypeError, RecursionError):
        raise Refused("the server's Welcome cannot be read; use the same version of Umbel") from None
    masked = bool(terms.secure_aggregation)
    agrees = {
        "spec.analysis": json.dumps(analysis, sort_keys=True) == json.dumps(terms.analysis, sort_keys=True),
        "spec.privacy.minCohort": served.min_cohort == terms.min_cohort <= served.silos,
        "spec.privacy.minExamples": served.min_examples == terms.min_examples,
        "spec.seed": welcome.seed == terms.seed,
        "spec.privacy.secureAggregation": (SECURE_AGGREGATION in welcome.features) == masked,
        "spec.app.config": config == terms.config_of(silo),
        "spec.silos": not masked or served.silos == len(terms.silos),
        "spec.privacy.differentialPrivacy": terms.noise is None,
    }
    if differing := [field for field, same in agrees.items() if not same]:
        raise Refused(f"{', '.join(differing)}: the server's job is not what this silo has approved in --privacy")
    return {
        "config": config,
        "seed": terms.seed,
        "analysis": analysis,
        "table": dict(approved.table),
        "min_examples": terms.min_examples,
        "min_cohort": terms.min_cohort,
        "silos": served.silos,
    }


class AnsweringMember:
    """While the ``guard`` objects, the silo stays away, and the job waits for it."""

    def __init__(
        self,
        code: AnsweringCode,
        approved: PrivacyFile,
        connect: Callable[[], Awaitable[Connection]],
        guard: EligibilityGuard | None = None,
        protection: Protection | None = None,
    ) -> None:
        self._protection = protection or Protection()
        self.job_uid = ""
        self._code, self._approved, self._connect, self._guard = code, approved, connect, guard
        self._timing = Timing()
        self._backoff = self._timing.backoff()
        self._replies = Replies(code, self._timing.backoff, self._protection.aggregation)

    async def run(self) -> str:
        """Returns the job's outcome. Raises Refused, CodeFault, and TransportError if a retry cannot help."""
        try:
            await self._code.begin()
            while True:
                if self._guard is not None:
                    await self._guard.until_eligible()
                try:
                    return await self._run_session()
                except TransportError as error:
                    if not error.retry:
                        raise
                    log.warning("%s; dialling again", error)
                await asyncio.sleep(self._backoff.next())
        finally:
            self._replies.close()
            await self._code.close()

    async def _run_session(self) -> str:
        async with contextlib.AsyncExitStack() as stack:
            connection = await self._connect()
            stack.push_async_callback(connection.close)
            link = Link(connection, await connection.session())
            stack.push_async_callback(link.session.close)
            greeting = hello()
            greeting.hello.features[:] = [QUESTIONS, *self._protection.features]
            await link.send(greeting)
            try:
                async with asyncio.TaskGroup() as tasks:
                    return await self._talk(link, tasks)
            except ExceptionGroup as group:
                raise group.exceptions[0] from None

    async def _talk(self, link: Link, tasks: asyncio.TaskGroup) -> str:
        heartbeats = tasks.create_task(link.send_heartbeats(self._timing.heartbeat))
        replying: asyncio.Task[None] | None = None
        welcomed = False
        try:
            async for message in link.session:
                match message.WhichOneof("kind"):
                    case "refused":
                        raise_refusal(message.refused)
                    case "welcome":
                        await self._welcome(link, message.welcome)
                        welcomed = True
                    case "sum" if welcomed:
                        await self._protection.take(link, message.sum)
                    case "finished":
                        log.info("the job has ended: %s (%s)", message.finished.outcome, message.finished.reason)
                        return message.finished.outcome
                    case "question" if welcomed:
                        if self._guard is not None and (reason := await self._guard.objection()):
                            raise TransportError(f"this silo is not eligible now: {reason}", retry=True)
                        if replying is not None:
                            replying.cancel()
                        replying = tasks.create_task(self._replies.reply(link, self.job_uid, message.question))
            raise TransportError("the server ended the session", retry=True)
        finally:
            heartbeats.cancel()
            if replying is not None:
                replying.cancel()

    async def _welcome(self, link: Link, welcome: pb.Welcome) -> None:
        if self.job_uid not in ("", welcome.job_uid):
            raise Refused("another job runs at this address now; start the client anew")
        self._code.context = agreed_context(self._approved, welcome, self._protection.silo)
        if fault := self._protection.outdated(welcome):
            raise Refused(fault)
        if not self.job_uid:
            self._protection.join(welcome.job_uid)
        self.job_uid = welcome.job_uid
        self._backoff.reset()
        await link.send(declare(0))
        log.info("%s: connected", welcome.job)
