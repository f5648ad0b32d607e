"""Plays a case with secure aggregation: the real protocol in server and silos, with real certificates and journals.

``seen`` has every message that the server got. A subclass may override `deliver`, to lose, change or add steps.
"""

import hashlib
from collections import deque
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import numpy as np
from reference.cases import Case
from reference.deployment import Deployment
from reference.numpy_federation import Answer

from umbel.client.privacy.protection import Protection
from umbel.client.protocol import messages
from umbel.client.protocol.running_task import RunningTask
from umbel.core.global_model import Arrival
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.secure_aggregation.masked_rounds import MaskedRounds
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb

AUTHORITY = pki.Authority.generate()


def now(coroutine):
    """Runs a coroutine that has nothing to wait for."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("it waits")


class Link:
    def __init__(self, send) -> None:
        self._send = send

    async def send(self, message: pb.ClientMessage) -> None:
        self._send(message.sum)


class MaskedDeployment(Deployment):
    def __init__(self, case: Case, folder: Path, total: int = 0) -> None:
        self.seen: list[bytes] = []
        self.headers: list[tuple[str, ...]] = []  # the fields that were set in each
        self.vectors: list[np.ndarray] = []
        self.protections: dict[str, Protection] = {}
        self.works: dict[str, RunningTask] = {}
        super().__init__(case, folder, total)

    def privacy_file(self, name: str) -> PrivacyFile:
        return PrivacyFile(JobTerms.of(self.job))

    def started(self) -> None:
        self.mail: deque[tuple[str, pb.SumStep]] = deque()
        self.masks = MaskedRounds(self.job, self.uid, self.core, self, self.post, self.subject)

    def post(self, name: str, step: pb.SumStep) -> None:
        self.mail.append((name, step))

    def subject(self, action: do.SendTask) -> bytes:
        version = action.round if action.evaluation else action.round - 1
        return hashlib.sha256(self.broadcasts[version].tobytes()).digest()

    def act(self, action: do.Action) -> None:
        self.masks.act(action)
        super().act(action)

    def proceed(self) -> None:
        self.masks.tick()
        if self.mail:
            self.deliver(*self.mail.popleft())
        elif self.masks.wake_at is not None and not self.steps:
            self.now = self.masks.wake_at  # a silo that has trained would wait for its masks
        else:
            super().proceed()

    def deliver(self, name: str, step: pb.SumStep) -> None:
        now(self.protections[name].take(Link(partial(self.receive, name)), step))

    def receive(self, name: str, step: pb.SumStep) -> None:
        self.seen.append(step.SerializeToString())
        if step.words.data:
            self.vectors.append(np.frombuffer(step.words.data, np.uint64))
        self.masks.take(name, step)

    def connect(self, name: str, *, restart: bool = False) -> None:
        if restart:
            folder = self.folder / name
            credentials = AUTHORITY.issue(folder / "tls", pki.silo_id(pki.TRUST_DOMAIN, name))
            (folder / "privacy.json").write_text(self.privacy_file(name).text)
            protection = self.protections[name] = Protection(folder / "privacy.json", name, folder, credentials)
            with self.environment_of(name):
                protection.join(self.uid)
            protection.declares(self.examples(name))
            for answer in self.accepted:
                answer.reports &= answer.silo != name  # metrics are summed later, and were only in its memory
        self.mail = deque(it for it in self.mail if it[0] != name)
        self.masks.joined(name)
        super().connect(name, restart=restart)

    def perform(self, action: do.SendTask, task: pb.Task, cut: int | None = None):
        running = self.works[action.silo] = RunningTask(task, 0.0)
        if self.silos[action.silo].can_reuse_for(task):
            running.work.call = Mock()  # it stands for the call that has returned in an earlier attempt
        now(self.protections[action.silo].admits(running))
        steps = running.work.steps
        self.silos[action.silo].transfer.sha256 = hashlib.sha256(self.broadcasts[task.model_version].tobytes()).digest()
        return super().perform(action, task, cut if steps is None else steps or None)

    def sealed(self, name: str, task: pb.Task, result):
        silo, work = self.silos[name], self.works[name]
        if work.reply is None:
            silo.transfer.reply_bound = getattr(result, "reply_bound", 0.0)
            reply = messages.reply(work, self.uid, result, 0)
            work.reply = now(self.protections[name].seal(work, reply, silo.transfer))
        if isinstance(work.reply, pb.Decline):
            self.core.handle(ev.Declined(name, task.round, task.attempt, task.phase == pb.EVALUATE, "DECLINE_ERROR"))
        return work.reply

    def upload(self, task: pb.Task, result, answer: Answer) -> None:
        name = answer.silo
        if not isinstance(header := self.sealed(name, task, result), pb.UpdateHeader):
            return
        data = b"".join(map(bytes, self.works[name].masked()))
        self.seen += [header.SerializeToString(), data]
        self.headers.append(tuple(field.name for field, _ in header.ListFields()))
        self.vectors.append(np.frombuffer(data, np.uint64))
        assert header.length == len(data)
        event = ev.UpdateArrived(name, task.epoch, task.round, task.attempt, 0, 0, False, 0.0, {})
        if self.core.take_update(Arrival(event, self.arrives(name, data)), header.receipt) is None:
            self.accepted.append(answer)
        self.core.flush()

    def arrives(self, name: str, data: bytes) -> np.ndarray:
        return np.frombuffer(data, np.uint8).copy()

    def report(self, name: str, task: pb.Task, result) -> bool:
        if not isinstance(report := self.sealed(name, task, result), pb.Evaluation):
            return False
        self.seen.append(report.SerializeToString())
        event = ev.EvaluationArrived(name, task.epoch, task.round, task.attempt, report.num_examples, report.metrics)
        return self.core.take_evaluation(event) is None
