"""The calls that silos make to the server of a job with a program."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from dataclasses import dataclass, replace
from functools import partial

import xxhash

from umbel.core.questions.answering import MAX_ANSWER
from umbel.job import FederatedJob
from umbel.manifest.fields.config import Settings
from umbel.server import messages
from umbel.server.handlers.member_check import MemberCheck
from umbel.server.members.sessions import Sessions
from umbel.server.programs.question_driver import QuestionDriver
from umbel.server.programs.question_session import QuestionSession, read_answer
from umbel.server.telemetry.traffic import Traffic
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Broadcast, Bytes, Refusal


@dataclass(frozen=True, eq=False)
class _Upload:
    """One transfer of a large answer. A transfer that continues it has the same ``token`` and ``body``."""

    token: tuple[int, ...]
    body: bytearray


def _token(header: pb.UpdateHeader) -> tuple[int, ...]:
    return header.epoch, header.round, header.attempt, header.length


class QuestionService:
    """The `umbel.wire.transport.Service` of a job with a program."""

    def __init__(
        self,
        job: FederatedJob,
        uid: str,
        settings: Settings,
        driver: QuestionDriver,
        sessions: Sessions,
        traffic: Traffic,
        new_session: Callable[..., QuestionSession] = QuestionSession,
    ) -> None:
        self._job = job
        self._driver = driver
        self._sessions = sessions
        self._traffic = traffic
        self._new_session = partial(
            new_session, job=job, uid=uid, settings=settings, driver=driver, sessions=sessions, traffic=traffic
        )
        self._members = MemberCheck(driver.engine, uid, traffic)
        self._uploads: dict[str, _Upload] = {}  # only the newest one of each silo is held, also after it broke off

    def certificate_seen(self, silo: str, expires: float) -> None:
        self._sessions.certificate_seen(silo, expires)

    def turned_away(self) -> None:
        self._traffic.joins["unidentified"] += 1

    def unreadable(self, silo: str, *, cut_off: bool = False) -> None:
        self._traffic.refused["MALFORMED"] += not cut_off

    def session(self, silo: str, inbound: AsyncIterator[pb.ClientMessage]) -> AsyncGenerator[pb.ServerMessage]:
        return self._new_session(silo).run(inbound)

    async def get_model(self, silo: str, request: pb.GetModelRequest) -> Broadcast:
        self._members.check(silo, request.job_uid, "GetModel")
        payload = self._driver.payload(request.model_version)
        self._traffic.requests["GetModel", "NOT_FOUND" if payload is None else "OK"] += 1
        if payload is None:
            raise Refusal("NOT_FOUND", "this question is not open")
        self._traffic.down += payload.length
        return payload

    async def put_update(self, silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit]) -> pb.Ack:
        self._members.check(silo, header.job_uid, "PutUpdate")
        self._traffic.requests["PutUpdate", "OK"] += 1
        if header.epoch != self._driver.epoch or not self._driver.engine.awaits(silo, header.round, header.attempt):
            return messages.ack("ROUND_CLOSED")
        if header.length > MAX_ANSWER:
            return messages.ack("REJECTED", "WRONG_LENGTH")
        body = self._held(silo, header) if header.offset else bytearray()
        if len(body) != header.offset:
            return messages.ack("TRY_AGAIN")
        upload = _Upload(_token(header), body)
        self._uploads[silo] = upload
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._job.spec.rounds.timeout_seconds):
                return await self._receive(silo, header, frames, upload)
        return messages.ack("TRY_AGAIN")

    async def _receive(
        self, silo: str, header: pb.UpdateHeader, frames: AsyncIterator[Bytes | pb.Commit], upload: _Upload
    ) -> pb.Ack:
        body = upload.body
        async for frame in frames:
            if self._uploads.get(silo) is not upload:
                break
            if isinstance(frame, pb.Commit):
                del self._uploads[silo]
                if len(body) != header.length or xxhash.xxh3_128_digest(body) != frame.digest:
                    break
                self._driver.take(silo, header.epoch, header.round, header.attempt, read_answer(body))
                return messages.ack("ACCEPTED")
            if len(body) + len(frame) > header.length:
                del self._uploads[silo]
                return messages.ack("REJECTED", "WRONG_LENGTH")
            body += frame
            self._traffic.up += len(frame)
        return messages.ack("TRY_AGAIN")

    async def get_held(self, silo: str, header: pb.UpdateHeader) -> int:
        self._members.check(silo, header.job_uid, "PutUpdate")
        return len(self._held(silo, header))

    def _held(self, silo: str, header: pb.UpdateHeader) -> bytearray:
        """Returns what has come of this answer, and ends a transfer of it that still seems to run."""
        upload = self._uploads.get(silo)
        if upload is None or upload.token != _token(header):
            return bytearray()
        self._uploads[silo] = replace(upload)
        return upload.body

    async def put_evaluation(self, silo: str, report: pb.Evaluation) -> pb.Ack:
        self._members.check(silo, report.job_uid, "PutEvaluation")
        return messages.ack("ROUND_CLOSED")
