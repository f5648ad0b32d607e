"""Carries out what the `QuestionEngine` decides: sends questions to the silos' sessions, and collects their answers."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import replace

import numpy as np

from umbel.common.contracts import job_states
from umbel.common.contracts.failure_report import CODE, DATA, POLICY, Failure
from umbel.core.questions.answering import QUESTION_FAILED, Answer
from umbel.core.questions.collected_answers import CollectedAnswers
from umbel.core.questions.engine import QuestionEngine
from umbel.rounds import events as ev
from umbel.rounds.reasons import RELEASING
from umbel.rounds.view import View
from umbel.sdk.questions import Refusal
from umbel.secure_aggregation.answers import AnswerSum, subject_of
from umbel.secure_aggregation.server_sum import SumStage
from umbel.server import messages
from umbel.server.members.sessions import Channel, Sessions
from umbel.server.telemetry.silo_table import QUESTION
from umbel.server.telemetry.traffic import Traffic
from umbel.wire import frames
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import Broadcast

INLINE_PAYLOAD = 256 * 1024  # bytes; a larger one would hold up the session's other messages

# The reasons of Umbel's own refusals. All others say that the silo's data does not allow an answer.
BY_CODE = (QUESTION_FAILED, "ProcessDied", "InvalidPayload", "InvalidAnswer", "AnswerTooLarge")
BY_POLICY = ("NotApproved", "ResultChanged", "TooManyQuestions", "PayloadTooLarge")


class QuestionDriver:
    """The link between the `QuestionEngine` and the silos' sessions.

    ``ended`` is set when the outcome is decided, but no silo is told before `announce`. ``opened`` is called whenever
    an attempt opens.
    """

    def __init__(
        self,
        engine: QuestionEngine,
        epoch: int,
        sessions: Sessions,
        traffic: Traffic,
        opened: Callable[[], None],
        uid: str = "",
    ) -> None:
        self.engine = engine
        self.epoch = epoch
        self.ended = asyncio.Event()
        self._sessions = sessions
        self._traffic = traffic
        self._opened = opened
        self._channels: dict[str, Channel] = {}
        self._payload = b""
        self._broadcast: Broadcast | None = None
        self._answers: asyncio.Future[CollectedAnswers] | None = None
        self._sent = (0, 0)  # number and attempt
        self._farewell: pb.ServerMessage | None = None
        self._uid = uid
        self._sum: AnswerSum | None = None  # that of the attempt which was sent last

    def view(self) -> View:
        view = self.engine.view(time.monotonic())
        if self.engine.saved.outcome and self._farewell is None:
            return replace(view, phase=job_states.RELEASING, reason=RELEASING, message="")
        return view

    def feed(self, event: ev.Event) -> None:
        self.engine.handle(event, time.monotonic())
        for silo in [silo for silo in self._channels if not self.engine.is_member(silo)]:
            self._channels.pop(silo).end(messages.refused("NOT_A_MEMBER"))
        self._advance()

    def end(self, outcome: str, reason: str, message: str = "") -> None:
        self.engine.end(outcome, reason, message)
        self._advance()

    def announce(self) -> None:
        """Tells the silos how the job has ended. They do not get its message, which may be about one of them."""
        saved = self.engine.saved
        farewell = pb.ServerMessage(finished=pb.Finished(outcome=saved.outcome, reason=saved.reason))
        self._farewell = farewell
        self._sessions.finish(lambda silo: farewell, has_model=False)

    def join(self, channel: Channel, *, reconnected: bool = False) -> None:
        if not self.engine.is_member(channel.silo):
            channel.end(messages.refused("NOT_A_MEMBER"))
            return
        older = self._channels.get(channel.silo)
        if older is not None:
            older.end(messages.refused("REPLACED"))
        self._channels[channel.silo] = channel
        self.engine.joined(channel.silo, reconnected=reconnected)
        secure = self._open_sum()
        if secure is not None:
            secure.resend_steps(channel.silo)
        self.tell_end(channel)
        self._advance()

    def tell_end(self, channel: Channel) -> None:
        """Repeats `announce` for a silo that has connected after it."""
        if self._farewell is not None:
            self._sessions.finish_one(channel, self._farewell)

    def leave(self, channel: Channel) -> None:
        if self._channels.get(channel.silo) is channel:
            del self._channels[channel.silo]
            self.engine.left(channel.silo)

    async def ask(self, name: str, payload: bytes) -> CollectedAnswers:
        """Returns when every silo has answered or refused; never if the job ends first."""
        self._payload = payload
        self._broadcast = None
        self._answers = asyncio.get_running_loop().create_future()
        self.engine.ask(name, time.monotonic())
        self._advance()
        return await self._answers

    def payload(self, number: int) -> Broadcast | None:
        """Returns the payload of the open question, if it has this number."""
        if self.engine.question is None or self.engine.question.number != number:
            return None
        if self._broadcast is None:
            size = frames.frame_bytes(len(self.engine.silos))
            self._broadcast = frames.broadcast(number, np.frombuffer(self._payload, np.uint8), size)
        return self._broadcast

    def take(
        self, silo: str, epoch: int, number: int, attempt: int, answer: Answer | Refusal, failure: Failure | None = None
    ) -> None:
        """Passes a silo's answer or refusal to the engine, unless it belongs to another server epoch.

        Args:
            failure: The silo's description of a refusal that its code did not raise on purpose.
        """
        if epoch == self.epoch and self.engine.awaits(silo, number, attempt):
            self._note(silo, answer, failure)
        answers = self.engine.take(silo, number, attempt, answer, time.monotonic()) if epoch == self.epoch else None
        if answers is not None:
            self._deliver(answers)
        elif self._sum is not None:
            self._advance()

    def _note(self, silo: str, answer: Answer | Refusal, failure: Failure | None) -> None:
        silos = self._sessions.silos
        if isinstance(answer, Refusal) and answer.reason == "UnknownQuestion":
            silos.refused(silo, failure or Failure(CODE))  # a program may catch the refusal, and go on
            return
        if isinstance(answer, Refusal) and (failure or answer.reason in BY_CODE):
            silos.failed(silo, QUESTION, failure or Failure(CODE))
            return
        silos.succeeded(silo, QUESTION)
        if isinstance(answer, Refusal):
            silos.refused(silo, Failure(POLICY if answer.reason in BY_POLICY else DATA))

    def _deliver(self, answers: CollectedAnswers) -> None:
        silos = self._sessions.silos
        if answers.has_sum:  # which is a committed round, with every silo in it
            silos.took_part(self.engine.silos)
            silos.commit()
        silos.release()
        if self._answers is not None and not self._answers.done():
            self._answers.set_result(answers)

    def take_step(self, silo: str, step: pb.SumStep) -> None:
        secure = self._open_sum()
        if secure is not None and secure.id == step.id:
            secure.take(silo, step, time.monotonic())
            self._advance()

    def _open_sum(self) -> AnswerSum | None:
        question = self.engine.question
        return self._sum if question and self._sent == (question.number, question.attempt) else None

    def _send_step(self, silo: str, step: pb.SumStep) -> None:
        if silo in self._channels:
            self._channels[silo].send(pb.ServerMessage(sum=step))

    def _unmask(self, secure: AnswerSum, answers: CollectedAnswers) -> None:
        now = time.monotonic()
        if secure.stage is SumStage.COLLECTING and answers.has_sum:
            secure.close(self.engine.silos, now)
        if secure.stage is SumStage.FAILED or len(secure.present) < len(self.engine.silos):
            self.engine.fail_attempt(f"a silo restarted or refused to mask its answer to {answers.name} (see its log)")
        elif secure.stage is SumStage.DONE and secure.unmask_answers(answers):
            self.engine.settle(now)
            self._deliver(answers)
        elif secure.stage is SumStage.DONE:
            self.engine.fail_attempt(f"the masked answers to {answers.name} gave a wrong sum")

    def _advance(self) -> None:
        secure = self._open_sum()
        if secure is not None and self.engine.question is not None:
            self._unmask(secure, self.engine.question.answers)
        due = self.engine.advance(time.monotonic())
        question = self.engine.question
        if self.engine.saved.outcome:
            self.ended.set()
        if not due or question is None:
            return
        if self._sent != (question.number, question.attempt):
            self._sent = question.number, question.attempt
            self._opened()
            if self.engine.masked:
                token = (self.epoch, *self._sent)
                subject = subject_of(question.answers.name, self._payload)
                silos = self.engine.silos
                patience = self.engine.timeout
                self._sum = AnswerSum(
                    uid=self._uid,
                    token=token,
                    subject=subject,
                    silos=silos,
                    send=self._send_step,
                    now=time.monotonic(),
                    patience=patience,
                )
        inline = self._payload if len(self._payload) <= INLINE_PAYLOAD else b""
        question_message = pb.Question(
            epoch=self.epoch,
            number=question.number,
            attempt=question.attempt,
            name=question.answers.name,
            length=len(self._payload),
            payload=inline,
        )
        for silo in due:
            self._traffic.down += len(inline)
            self._channels[silo].send(pb.ServerMessage(question=question_message))
