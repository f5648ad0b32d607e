"""Has the user's code answer questions in a process of its own, and logs each question."""

import asyncio
import hashlib
import json
import logging
import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from umbel.client.channel.process import CodeFault, Died, DiskFault, Process
from umbel.client.channel.requests import ClientSetup
from umbel.client.environment import gpus
from umbel.client.reporting import notices
from umbel.common.contracts.failure_report import CODE, Failure
from umbel.core.questions.answering import MAX_QUESTIONS, Answer
from umbel.sdk.questions import Refusal

log = logging.getLogger("umbel.client")

LOG = "questions.jsonl"
TRIES = 2


class FailedQuestion(Refusal):
    """A refusal that the user's code has not chosen: it has raised, or its process has died."""

    def __init__(self, why: Failure, reason: str, detail: str, text: str = "") -> None:
        super().__init__(reason, detail, text)
        self.why = why


class QuestionLog:
    """The silo's log of questions. Each gets a line before it is answered, so the lines also count the questions."""

    def __init__(self, state: Path) -> None:
        self._path = state / LOG
        self._count: int | None = None

    def admit(self, job: str, name: str, payload: bytes) -> None:
        """Logs a question, and counts it against the job's limit.

        Raises:
            Refusal: The job has asked too many questions.
            DiskFault: The log cannot be written.
        """
        when = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        digest = hashlib.sha256(payload).hexdigest()
        line = {"time": when, "job": job, "question": name, "payloadBytes": len(payload), "payloadSha256": digest}
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            with self._path.open("a+b") as file:
                if self._count is None:
                    file.seek(0)
                    self._count = sum(1 for _ in file)
                if self._count >= MAX_QUESTIONS:
                    raise Refusal("TooManyQuestions", f"a silo answers at most {MAX_QUESTIONS:,} in a job")
                file.write(json.dumps(line).encode() + b"\n")
        except OSError as error:
            raise DiskFault(f"{self._path} cannot be written: {error.strerror}") from None
        self._count += 1


class AnsweringCode:
    """The silo's code that answers questions, as the session sees it. It runs in the user's process.

    ``context`` holds the fields of `QuestionContext` that the job decides. Set it before the first question.
    """

    def __init__(self, setup: ClientSetup) -> None:
        self.context: Mapping[str, Any] = {}
        self._state = Path(setup.state)
        self._shares_exceptions = setup.shares_exceptions
        self._log = QuestionLog(self._state)
        self._turn = asyncio.Lock()
        self._process = Process(replace(setup, answers_questions=True))
        self._sent_context: Mapping[str, Any] | None = None

    @property
    def lacks_gpu(self) -> bool:
        return gpus.is_missing(self._state)

    async def begin(self) -> None:
        """Imports the user's code. Raises CodeFault."""
        try:
            await self._process.ask({"ask": "begin"}, keep=True)
        except Died as error:
            raise CodeFault(f"spec.app.client: the process that imported it {error}", error.why) from None

    async def answer(self, job: str, name: str, payload: bytes) -> Answer | Refusal:
        """Logs a question, and returns the answer or refusal of the user's code. Questions run one at a time.

        Raises:
            CodeFault: The user's code failed.
        """
        async with self._turn:
            try:
                self._log.admit(job, name, payload)
                return await self._answer(name, payload)
            except Refusal as refusal:
                log.error("refused %s: %s; the hub gets %s", name, refusal, refusal.public)
                if refusal.text:
                    notices.Notices(self._state).tell(notices.CODE, refusal.text)
                return refusal

    async def _answer(self, name: str, payload: bytes) -> Answer:
        try:
            for _ in range(TRIES):
                try:
                    return await self._ask(name, payload)
                except Died as error:
                    why = error.why or Failure(CODE)
            raise FailedQuestion(why, "ProcessDied", f"{TRIES} times in a row; the silo may be out of memory")
        finally:
            self._process.finished_one()  # also after a refusal, which the program may catch

    async def _ask(self, name: str, payload: bytes) -> Answer:
        context = self.context
        if self._sent_context != context:
            await self._process.ask({"ask": "join", "context": context}, keep=True)
            self._sent_context = context
        answer = await self._process.ask({"ask": "answer", "name": name}, payload)
        if isinstance(answer, bytes):
            return Answer.from_bytes(answer)
        why = Failure.read(answer.pop())
        if why is None:
            raise Refusal(*answer)
        only_type = Failure(why.reason, why.exception.partition(" ")[0])  # the refusal's detail names it anyway
        raise FailedQuestion(why if self._shares_exceptions else only_type, *answer)

    async def close(self) -> None:
        await self._process.close()
