"""The session's calls of the user's code, as ordinary methods. The user's process answers them."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Any

from umbel.client import messages, notices
from umbel.client.ending import final_round
from umbel.client.notices import Notices
from umbel.client.ranks.leader import Leader
from umbel.client.transfer import Transfer
from umbel.client.usercode import memory
from umbel.client.usercode.process import Died, Process
from umbel.client.usercode.requests import DeclinedReply, Message, to_result
from umbel.client.work import Reply, RunningTask
from umbel.wire import umbel_pb2 as pb

log = logging.getLogger("umbel.client")


class UserCode:
    """``examples``: the last count. ``max_abs``: the largest value that the job accepts, or 0 if the server did not
    tell it.

    All methods except `perform` raise CodeFault if the user's code cannot take part.
    """

    def __init__(self, process: Process | Leader, state: Path) -> None:
        self.job_uid = ""
        self.examples = 0
        self.max_abs = 0.0
        self.notices = Notices(state)
        self._process = process
        self._state = state
        self._calls = 0
        self._transfer: Transfer | None = None

    @property
    def joined(self) -> bool:
        """Whether the client has joined a job."""
        return bool(self.job_uid)

    @property
    def transfer(self) -> Transfer:
        assert self._transfer is not None, "set by join"
        return self._transfer

    async def begin(self) -> None:
        """Imports the user's client."""
        await self._ask_until_answered({"ask": "begin"}, keep=True)

    async def join(self, welcome: pb.Welcome) -> None:
        """Joins a job. Raises LayoutError if the server's layouts do not match."""
        job, shared = messages.job(welcome), self._process.shared
        size = job.model.nbytes
        for descriptor in (shared.model, shared.working):
            memory.grow(descriptor, size)
        model, working = memory.view(shared.model, size), memory.view(shared.working, size)
        up = messages.layout(welcome.update_layout)
        before = self._transfer if self.job_uid == job.uid else None
        self._transfer = Transfer(job.model, up, model, working, welcome.update_codec, before)
        await self._ask_until_answered({"ask": "join", "job": job.to_message()}, keep=True)
        self.job_uid, self.max_abs = job.uid, welcome.max_abs
        await self.count()

    async def count(self) -> None:
        self.examples = int(await self._ask_until_answered({"ask": "count"}))

    async def perform(self, work: RunningTask) -> Reply:
        """Trains or evaluates. If the user's process dies, the task is declined. Raises CodeFault if it has died too
        often."""
        self._calls += 1
        call = self._calls
        work.listen(lambda: self._process.drop(call) if work.dropped else self._process.stop(call))
        assignment = messages.assignment(work.task)
        try:
            answer = await self._process.ask({"ask": "perform", "call": call, "assignment": assignment.to_message()})
            result = to_result(answer)
            self._process.finished_one()
        except Died as error:
            log.error("round %d: declined, as the process of the client's code %s", work.task.round, error)
            self.notices.tell(notices.CODE, f"the process of the client's code {error}")
            self.notices.code_failed(True)
            result = DeclinedReply(f"its process {error}")
        return messages.reply(work, self.job_uid, result, self.transfer.length, self.transfer.codec)

    async def finish(self, round_: int) -> Path:
        """Stores the final model and passes it to the user's `finished`."""
        while True:
            try:
                return Path(await self._process.ask({"ask": "finish", "round": round_}))
            except Died:
                if final_round(self._state, self.job_uid) == round_:
                    return self._state / "model.safetensors"

    async def idle(self) -> None:
        """Returns when all calls have ended."""
        await self._process.idle()

    def kill(self) -> None:
        """Ends a call that does not return. The next call gets a new process."""
        self._process.kill()

    async def close(self) -> None:
        self._process.drop(self._calls)
        await self._process.close()

    async def _ask_until_answered(self, request: Message, *, keep: bool = False) -> Any:
        """Repeats the request if the process dies. After several deaths in a row `Process` raises CodeFault."""
        while True:
            try:
                return await self._process.ask(request, keep=keep)
            except Died:
                continue
