"""The sessions of a silo that answers the questions of a program."""

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable
from typing import Any, ClassVar

from umbel.client.connection.member import Member, NotApproved, RefusedError
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.privacy.protection import Protection
from umbel.client.protocol.current_link import Link
from umbel.client.protocol.messages import PROTOCOL_VERSIONS, declare
from umbel.common.contracts.protocol_features import BY_SILO, QUESTIONS, SECURE_AGGREGATION
from umbel.privacy.terms import PrivacyFile
from umbel.programs.answering_code import AnsweringCode
from umbel.programs.replies import Replies
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Connection, TransportError

log = logging.getLogger("umbel.client")


def agreed_context(approved: PrivacyFile, welcome: pb.Welcome, silo: str = "") -> dict[str, Any]:
    """Returns the fields of `QuestionContext` that the job decides. Raises RefusedError if it is not the approved job.

    An analysis that equals the approved one is used in the server's order of keys, so that both sides agree on it.
    """
    terms = approved.terms
    served = welcome.program
    if not welcome.HasField("program") or welcome.protocol_version not in PROTOCOL_VERSIONS:
        raise RefusedError(
            "this client does not recognize the server's questions; use --privacy with the file of the server's job"
        )
    try:
        analysis = json.loads(served.analysis_json)
        config = dict(json.loads(welcome.config_json))
    except ValueError, TypeError, RecursionError:
        raise RefusedError("the server's Welcome cannot be read; use the same version of Umbel") from None
    masked = bool(terms.secure_aggregation)
    agrees = {
        "spec.analysis": _canonical(analysis) == _canonical(terms.analysis),
        "spec.privacy.minCohort": served.min_cohort == terms.min_cohort <= served.silos,
        "spec.privacy.minExamples": served.min_examples == terms.min_examples,
        "spec.seed": welcome.seed == terms.seed,
        "spec.privacy.secureAggregation": (SECURE_AGGREGATION in welcome.features) == masked,
        "spec.results.bySilo": (BY_SILO in welcome.features) == terms.by_silo,
        "spec.app.config": config == terms.config_of(silo),
        "spec.silos": not masked or served.silos == len(terms.silos),
        "spec.privacy.differentialPrivacy": terms.noise is None,
    }
    differing = [field for field, same in agrees.items() if not same]
    if differing:
        fault = f"{', '.join(differing)}: the server's job differs from the job that this silo approved in --privacy"
        if isinstance(analysis, dict) and _canonical(analysis | {"results": "Rounded"}) == _canonical(terms.analysis):
            fault += "; to approve its exact results, set spec.analysis.results: Exact there"
        raise NotApproved(fault)
    if (terms.analysis or {}).get("rulesApplyTo") == "Sum" and not masked:
        raise RefusedError(
            "spec.analysis.rulesApplyTo: Sum needs secure aggregation; use --privacy with a job that enables it"
        )
    return {
        "config": config,
        "seed": terms.seed,
        **({"secret_seeds": True} if terms.has_secret_seeds else {}),
        "analysis": analysis,
        "table": dict(approved.table),
        "min_examples": terms.min_examples,
        "min_cohort": terms.min_cohort,
        "silos": served.silos,
        "by_silo": terms.by_silo,
    }


def _canonical(analysis: object) -> str:
    """On the wire and in the terms, an analysis without `results` has exact results."""
    return json.dumps({"results": "Exact"} | analysis if isinstance(analysis, dict) else analysis, sort_keys=True)


class AnsweringMember(Member):
    """A silo's part in a job with a program. While the ``guard`` objects, the silo stays away and the job waits."""

    features: ClassVar[tuple[str, ...]] = (QUESTIONS,)

    def __init__(
        self,
        code: AnsweringCode,
        approved: PrivacyFile,
        connect: Callable[[], Awaitable[Connection]],
        guard: EligibilityGuard | None = None,
        protection: Protection | None = None,
    ) -> None:
        super().__init__(connect, protection=protection)
        self.job_uid = ""
        self._code = code
        self._approved = approved
        self._guard = guard
        self._replies = Replies(code, self._timing.backoff, self._protection.aggregation)
        self._replying: asyncio.Task[None] | None = None  # sends the answer to the open question in this session

    async def _begin(self) -> None:
        await self._code.begin()

    async def _until_ready(self) -> None:
        if self._guard is not None:
            await self._guard.until_eligible()

    def _check_terms(self, welcome: pb.Welcome) -> None:
        if self.job_uid not in ("", welcome.job_uid):
            raise RefusedError("a different job is now running at this address; restart the client")
        self._code.context = agreed_context(self._approved, welcome, self._protection.silo)

    async def _declare(self, link: Link, welcome: pb.Welcome) -> None:
        if not self.job_uid:
            self._protection.join(welcome.job_uid)
        message = declare(0)
        message.declare.reconnected = bool(self.job_uid)
        message.declare.lacks_gpu = self._code.lacks_gpu
        self.job_uid = welcome.job_uid
        await link.send(message)
        log.info("%s: connected", welcome.job)

    async def _handle(self, link: Link, message: pb.ServerMessage) -> None:
        if message.WhichOneof("kind") != "question":
            return
        if self._guard is not None:
            reason = await self._guard.objection()
            if reason:
                raise TransportError(f"this silo is not eligible now: {reason}", retry=True)
        self._stop_replying()
        self._replying = asyncio.create_task(self._reply(link, message.question))

    async def _reply(self, link: Link, question: pb.Question) -> None:
        try:
            await self._replies.reply(link, self.job_uid, question)
        except Exception as error:
            self._break_off(error)

    def _stop_replying(self) -> None:
        """Cancels the pending reply.

        The user's code goes on, and its answer is sent if the server repeats the question.
        """
        if self._replying is not None:
            self._replying.cancel()

    def _session_ended(self) -> None:
        self._stop_replying()

    def _stop_work(self) -> None:
        self._stop_replying()
        self._replies.close()

    async def _close(self) -> None:
        await self._code.close()
