"""Fetches the payload of a question, has it answered, and sends the answer."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from umbel.client.privacy.silo_aggregation import PlainAggregation, SiloAggregation
from umbel.client.protocol.current_link import Link
from umbel.common.backoff import Backoff
from umbel.common.shielding import shielded
from umbel.core.questions.answering import MAX_PAYLOAD, Answer
from umbel.programs.answering_code import AnsweringCode, FailedQuestion
from umbel.sdk.questions import QUESTION_NAME, Refusal
from umbel.wire import failures
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Bytes, TransportError

log = logging.getLogger("umbel.client")

INLINE_ANSWER = 48 * 1024  # bytes; a message of a session has at most 64 KiB


class QuestionId(NamedTuple):
    """What all attempts of one question have in common."""

    epoch: int
    number: int


class QuestionDownload(NamedTuple):
    """The unfinished download of a question's payload."""

    question_id: QuestionId
    request: pb.GetModelRequest
    payload: NDArray[np.uint8]


class Replies:
    """The work on a question goes on without a session, and serves every attempt of that question."""

    def __init__(
        self, code: AnsweringCode, backoff: Callable[[], Backoff], aggregation: SiloAggregation | None = None
    ) -> None:
        self._aggregation = aggregation or PlainAggregation()
        self._subject = b""  # under masks: the digest of the question
        self._code = code
        self._backoff = backoff
        self._question_id: QuestionId | None = None  # of `_subject` and `_answer`
        self._answer: asyncio.Future[Answer | Refusal] | None = None
        # A transport notes in a request or a header how far it has come, so the next try gets the same one.
        self._download: QuestionDownload | None = None
        self._header = pb.UpdateHeader()

    async def reply(self, link: Link, job: str, question: pb.Question) -> None:
        """Tries until the server has the answer or no longer wants it. Raises CodeFault."""
        backoff = self._backoff()
        while True:
            try:
                if await self._send(link, job, question, await self._answered(link, job, question)):
                    return
            except TransportError as error:
                log.warning("question %d: %s; trying again", question.number, error)
            await asyncio.sleep(backoff.next())

    async def _answered(self, link: Link, job: str, question: pb.Question) -> Answer | Refusal:
        if not QUESTION_NAME.fullmatch(question.name):
            return Refusal("UnknownQuestion")
        if max(question.length, len(question.payload)) > MAX_PAYLOAD:
            return Refusal("PayloadTooLarge", f"a silo accepts at most {MAX_PAYLOAD >> 20} MiB")
        question_id = QuestionId(question.epoch, question.number)
        if self._answer is None or self._question_id != question_id:
            payload = await self._payload(link, job, question)
            self._question_id = question_id
            self._subject = self._aggregation.subject_of(question.name, payload)
            self._answer = asyncio.ensure_future(self._code.answer(job, question.name, payload))
        return await shielded(self._answer)

    async def _send(self, link: Link, job: str, question: pb.Question, answer: Answer | Refusal) -> bool:
        """Returns False if it has to be sent again."""
        message = pb.Answer(epoch=question.epoch, number=question.number, attempt=question.attempt)
        if isinstance(answer, Answer):
            sealed = await self._aggregation.answer(link, question, self._subject, answer)
            if sealed is None:
                return True
            answer = sealed
        if isinstance(answer, FailedQuestion):
            message.failure.CopyFrom(failures.to_message(answer.why))
        if isinstance(answer, Refusal):
            message.reason = answer.reason
            message.detail = answer.detail
        elif len(body := answer.to_bytes()) > INLINE_ANSWER:
            return await self._upload(link, job, question, body)
        else:
            message.body = body
        await link.send(pb.ClientMessage(answer=message))
        return True

    async def _payload(self, link: Link, job: str, question: pb.Question) -> bytes:
        if len(question.payload) == question.length:
            return question.payload
        question_id = QuestionId(question.epoch, question.number)
        if self._download is None or self._download.question_id != question_id:
            request = pb.GetModelRequest(job_uid=job, model_version=question.number)
            self._download = QuestionDownload(question_id, request, np.empty(question.length, np.uint8))
        download = self._download
        await link.connection.get_model(download.request, download.payload)
        self._download = None
        return download.payload.tobytes()

    async def _upload(self, link: Link, job: str, question: pb.Question, body: bytes) -> bool:
        async def data() -> AsyncIterator[Bytes]:
            yield body

        epoch = question.epoch
        number = question.number
        attempt = question.attempt
        if (self._header.epoch, self._header.round, self._header.attempt) != (epoch, number, attempt):
            self._header = pb.UpdateHeader(job_uid=job, round=number, attempt=attempt, epoch=epoch)
        self._header.length = len(body)
        return (await link.connection.put_update(self._header, data)).code != pb.TRY_AGAIN

    def close(self) -> None:
        if self._answer is not None:
            self._answer.cancel()
