"""The session of one silo in a job with a program: the server sends questions, and the silo answers them."""

import json

from umbel.common.contracts.protocol_features import QUESTIONS
from umbel.core.questions.answering import MAX_ANSWER, Answer
from umbel.job import FederatedJob
from umbel.manifest.fields.config import Settings
from umbel.sdk import questions
from umbel.server import messages
from umbel.server.handlers.member_session import MemberSession
from umbel.server.members.sessions import Channel, Sessions
from umbel.server.programs.question_driver import QuestionDriver
from umbel.server.telemetry.traffic import Traffic
from umbel.wire import failures
from umbel.wire import umbel_pb2 as pb


class QuestionSession(MemberSession):
    """The server's end of one silo's session in a job with a program."""

    def __init__(
        self,
        silo: str,
        *,
        job: FederatedJob,
        uid: str,
        settings: Settings,
        driver: QuestionDriver,
        sessions: Sessions,
        traffic: Traffic,
    ) -> None:
        super().__init__(silo, job, driver.engine, sessions, traffic)
        self._uid = uid
        self._settings = settings
        self._driver = driver

    def _check_hello(self, hello: pb.Hello) -> str | None:
        if QUESTIONS not in hello.features:
            return "QUESTIONS"
        return self._unapproved(hello)

    def _welcome(self, version: int) -> pb.ServerMessage:
        spec = self._job.spec
        metadata = self._job.metadata
        welcome = pb.Welcome(
            protocol_version=version,
            features=[QUESTIONS, *messages.privacy_features(self._job)],
            job=f"{metadata.namespace}/{metadata.name}",
            job_uid=self._uid,
            epoch=self._driver.epoch,
            seed=spec.seed,
            config_json=json.dumps(self._settings.of(self._silo)),
            max_upload_bytes=MAX_ANSWER,
            program=pb.Program(
                analysis_json=json.dumps(spec.analysis_json()),
                silos=len(spec.silos),
                min_cohort=spec.privacy.min_cohort,
                min_examples=spec.privacy.min_examples,
            ),
        )
        return pb.ServerMessage(welcome=welcome)

    def _join(self, channel: Channel, declare: pb.Declare) -> None:
        self._traffic.joins["accepted"] += 1
        self._driver.join(channel, reconnected=declare.reconnected)

    def _handle(self, channel: Channel, message: pb.ClientMessage) -> str | None:
        match message.WhichOneof("kind"):
            case "answer":
                sent = message.answer
                self._traffic.up += len(sent.body)
                answer = read_answer(sent.body, sent.reason, sent.detail)
                failure = failures.from_message(sent.failure)
                self._driver.take(
                    channel.silo,
                    epoch=sent.epoch,
                    number=sent.number,
                    attempt=sent.attempt,
                    answer=answer,
                    failure=failure,
                )
            case "sum":
                self._driver.take_step(channel.silo, message.sum)
            case _:
                return "PROTOCOL_ERROR"
        return None

    def _leave(self, channel: Channel) -> None:
        self._driver.leave(channel)


def read_answer(body: bytes | bytearray, reason: str = "", detail: str = "") -> Answer | questions.Refusal:
    try:
        return questions.Refusal(reason, detail) if reason else Answer.from_bytes(body)
    except ValueError:
        return questions.Refusal("InvalidAnswer", "its reply is neither an answer nor a refusal")
