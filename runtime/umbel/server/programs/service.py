"""The calls that silos make to the server of a job with a program."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator, AsyncIterator
from dataclasses import dataclass, replace

import xxhash

from umbel.core.questions.answering import MAX_ANSWER, QUESTIONS, Answer
from umbel.job import FederatedJob
from umbel.manifest.fields.config import Settings
from umbel.sdk import questions
from umbel.server import messages
from umbel.server.handlers.member_check import MemberCheck
from umbel.server.handlers.member_session import HELLO_SECONDS
from umbel.server.handlers.sessions import Channel, Sessions
from umbel.server.programs.driver import QuestionDriver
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
    ) -> None:
        self._job, self._uid, self._settings = job, uid, settings
        self._driver, self._sessions, self._traffic = driver, sessions, traffic
        self._members = MemberCheck(driver.engine, uid, traffic)
        self._uploads: dict[str, _Upload] = {}  # only the newest one of each silo is held, also after it broke off

    def certificate_seen(self, silo: str, expires: float) -> None:
        self._sessions.certificate_seen(silo, expires)

    def turned_away(self) -> None:
        self._traffic.joins["unidentified"] += 1

    def unreadable(self, silo: str, *, cut_off: bool = False) -> None:
        self._traffic.refused["MALFORMED"] += not cut_off

    async def session(
        self, silo: str, inbound: AsyncIterator[pb.ClientMessage]
    ) -> AsyncGenerator[pb.ServerMessage, None]:
        try:
            async with asyncio.timeout(HELLO_SECONDS):
                first = await anext(inbound)
        except (TimeoutError, StopAsyncIteration):
            return
        if reason := self._objection(silo, first):
            self._traffic.joins["refused"] += 1
            yield pb.ServerMessage(refused=messages.refused(reason))
            return
        yield pb.ServerMessage(welcome=self._welcome(silo, first.hello))
        channel = self._sessions.open(silo)
        listening = asyncio.create_task(self._listen(channel, inbound))
        try:
            async for message in channel:
                yield message
        finally:
            listening.cancel()
            self._sessions.close(channel)
            self._driver.leave(channel)

    def _objection(self, silo: str, first: pb.ClientMessage) -> str:
        if not self._driver.engine.members_known:
            return "NOT_READY"
        if not self._driver.engine.is_member(silo):
            return "NOT_A_MEMBER"
        if first.WhichOneof("kind") != "hello":
            return "PROTOCOL_ERROR"
        if QUESTIONS not in first.hello.features:
            return "QUESTIONS"
        if not messages.features_needed(self._job).issubset(first.hello.features):
            return "PROTECTION"
        return "" if messages.common_version(first.hello.protocol_versions) else "NO_COMMON_VERSION"

    def _welcome(self, silo: str, hello: pb.Hello) -> pb.Welcome:
        spec, metadata = self._job.spec, self._job.metadata
        return pb.Welcome(
            protocol_version=messages.common_version(hello.protocol_versions),
            features=[QUESTIONS, *messages.masking_features(self._job)],
            job=f"{metadata.namespace}/{metadata.name}",
            job_uid=self._uid,
            epoch=self._driver.epoch,
            seed=spec.seed,
            config_json=json.dumps(self._settings.of(silo)),
            max_upload_bytes=MAX_ANSWER,
            program=pb.Program(
                analysis_json=json.dumps(spec.analysis_json()),
                silos=len(spec.silos),
                min_cohort=spec.privacy.min_cohort,
                min_examples=spec.privacy.min_examples,
            ),
        )

    async def _listen(self, channel: Channel, inbound: AsyncIterator[pb.ClientMessage]) -> None:
        joined = False
        try:
            async for message in inbound:
                kind = message.WhichOneof("kind")
                if kind == "declare" and not joined:
                    joined = True
                    self._traffic.joins["accepted"] += 1
                    self._driver.join(channel)
                elif kind == "answer" and joined:
                    sent = message.answer
                    self._traffic.up += len(sent.body)
                    answer = _read(sent.body, sent.reason, sent.detail)
                    self._driver.take(channel.silo, sent.epoch, sent.number, sent.attempt, answer)
                elif kind == "sum" and joined:
                    self._driver.take_step(channel.silo, message.sum)
                elif kind != "heartbeat":
                    channel.end(messages.refused("PROTOCOL_ERROR"))
                    return
        finally:
            channel.end()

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
        upload = self._uploads[silo] = _Upload(_token(header), body)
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
                self._driver.take(silo, header.epoch, header.round, header.attempt, _read(body))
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


def _read(body: bytes | bytearray, reason: str = "", detail: str = "") -> Answer | questions.Refusal:
    try:
        return questions.Refusal(reason, detail) if reason else Answer.from_bytes(body)
    except ValueError:
        return questions.Refusal("InvalidAnswer", "its bytes are neither an answer nor a refusal")
