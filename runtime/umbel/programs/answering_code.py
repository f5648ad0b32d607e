"""Has the user's code answer questions in a process of its own, and logs each question."""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from umbel.client import notices
from umbel.client.usercode.process import CodeFault, DiskFault
from umbel.client.usercode.requests import ClientSetup
from umbel.core.questions.answering import MAX_QUESTIONS, Answer
from umbel.sdk.questions import Refusal
from umbel.wire.child import Child

log = logging.getLogger("umbel.client")

LOG = "questions.jsonl"
TRIES = 2


class QuestionLog:
    """A line for each question, which is written before it is answered. The lines are also the count on disk."""

    def __init__(self, state: Path) -> None:
        self._path = state / LOG
        self._count: int | None = None

    def admit(self, job: str, name: str, payload: bytes) -> None:
        """Raises Refusal if the job has asked too many, and DiskFault."""
        when, digest = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), hashlib.sha256(payload).hexdigest()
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
    """``context``: the fields of `QuestionContext` that the job decides; set it before the first question."""

    def __init__(self, setup: ClientSetup) -> None:
        self.context: Mapping[str, Any] = {}
        self._setup = setup
        self._log = QuestionLog(Path(setup.state))
        self._turn = asyncio.Lock()
        self._child: Child | None = None
        self._has_context = False

    async def load(self) -> Child:
        """Imports the user's code. Raises CodeFault."""
        child = self._child = await Child.start("umbel.programs.in_silo")
        self._has_context = False
        child.send(self._setup.to_message())
        message = await child.receive()
        if message is None:
            raise CodeFault(f"spec.app.client: the process that imported it {await child.end()}")
        if "fault" in message[0]:
            raise CodeFault(message[0]["fault"])
        return child

    async def answer(self, job: str, name: str, payload: bytes) -> Answer | Refusal:
        """Raises CodeFault."""
        async with self._turn:
            try:
                self._log.admit(job, name, payload)
                return await self._answer(name, payload)
            except Refusal as refusal:
                log.error("refused %s: %s; the hub gets %s", name, refusal, refusal.public)
                if refusal.text:
                    notices.Notices(Path(self._setup.state)).tell(notices.CODE, refusal.text)
                return refusal

    async def _answer(self, name: str, payload: bytes) -> Answer:
        for _ in range(TRIES):
            child = self._child or await self.load()
            if not self._has_context:
                child.send(self.context)
                self._has_context = True
            child.send({"name": name}, payload)
            if (message := await child.receive()) is not None:
                said, body = message
                if "refusal" in said:
                    raise Refusal(*said["refusal"])
                return Answer.from_bytes(body)
            how, self._child = await child.end(), None
            log.error("the process of the client's code %s", how)
        raise Refusal("ProcessDied", f"{TRIES} times in a row; the silo may be out of memory")

    async def close(self) -> None:
        if self._child is not None:
            await self._child.end()
