"""Members that train for hours, keep their work by the client's own rule, and mask it with the client's own code."""

import hashlib
import random
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
from reference.masked import AUTHORITY, Link, now
from unit.faults.members import STEPS
from unit.faults.server import Message

from umbel.client.channel.memory import Buffers
from umbel.client.privacy.protection import Protection
from umbel.client.protocol import messages, reuse
from umbel.client.protocol.running_task import RunningTask
from umbel.client.protocol.transfer import Transfer
from umbel.privacy.terms import JobTerms, PrivacyFile, noise_of
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.secure_aggregation.masking_silo import UPDATES, token_of
from umbel.server import messages as server_messages
from umbel.wire import pki
from umbel.wire import umbel_pb2 as pb

if TYPE_CHECKING:
    from unit.faults.weeks import Weeks

UID = "weeks"
EVALUATION_SECONDS = 60.0


@dataclass(eq=False)
class TimedWork:
    """A training or an evaluation. ``ends_at`` moves up if it is stopped. ``committed``: its update is in a model."""

    task: pb.Task
    began_at: float
    ends_at: float
    committed: bool = False


class Hospital:
    """A silo whose training takes ``seconds``. Its update depends only on its name, the round and the model.

    Without ``keeps_work`` it trains again for each new attempt, as a client of release 0.5.0 does.
    """

    def __init__(self, name: str, world: Weeks, seconds: float, rng: random.Random, *, keeps_work: bool) -> None:
        self.name = name
        self.examples = 100 + zlib.crc32(name.encode()) % 400
        self.session: int | None = None
        self.trainings: list[TimedWork] = []
        self.masked_bytes: list[bytes] = []
        self._world = world
        self._seconds = seconds
        self._rng = rng
        self._keeps_work = keeps_work
        self._link_is_down_until = 0.0
        self._work: TimedWork | None = None
        self._running: RunningTask | None = None  # the task that the server has not answered yet
        setting = world.setting
        welcome = server_messages.welcome(1, setting.job, UID, 1, {}, (setting.down, setting.up), ()).welcome
        self._buffers = Buffers(setting.down.empty(), setting.down.empty(), None)
        self._transfer = Transfer(messages.job(welcome), setting.up, self._buffers)
        self._protection = self._protect(world.folder / name) if world.folder else Protection()

    def _protect(self, folder: Path) -> Protection:
        folder.mkdir()
        credentials = AUTHORITY.issue(folder / "tls", pki.silo_id(pki.TRUST_DOMAIN, self.name))
        (folder / "privacy.json").write_text(PrivacyFile(JobTerms.of(self._world.setting.job)).text)
        protection = Protection(folder / "privacy.json", self.name, folder, credentials)
        protection.join(UID)
        protection.declares(self.examples)
        return protection

    # ---- the session

    def connect(self) -> None:
        if self.session is not None:
            return
        number = self._world.next_session()

        def join(server) -> int:
            self.session = number
            server.join(ev.Joined(self.name, number, self.examples, reconnected=True))
            return number

        if self._world.now < self._link_is_down_until or self._world.reach(join) is None:
            self.lost()

    def lost(self) -> None:
        self.session = None
        outage_left = max(0.0, self._link_is_down_until - self._world.now)
        self._world.later(outage_left + self._rng.uniform(0.5, 30.0), self.connect)

    def cut_link(self, seconds: float) -> None:
        self._link_is_down_until = max(self._link_is_down_until, self._world.now + seconds)
        number = self.session
        if number is not None:
            self.lost()
            self._world.reach(lambda server: server.feed(ev.Left(self.name, number)))

    def receive(self, message: Message) -> None:
        if isinstance(message, do.SendTask):
            self._begin(self._world.task_message(message))
        elif isinstance(message, do.SendCancel):
            self._protection.aggregation.cancel(server_messages.cancel(message).cancel)
            self._running = None
            if not (message.repeats and self._keeps_work):
                self._stop_unfinished_work()

    def take_step(self, step: pb.SumStep) -> None:
        link = Link(lambda reply: self._world.reach(lambda server: server.take_step(self.name, reply)))
        now(self._protection.take(link, step))
        self._send_if_ready()

    # ---- tasks

    def _begin(self, task: pb.Task) -> None:
        is_repeated = self._running is not None and self._running.is_same(task)
        if not is_repeated:
            self._running = RunningTask(task, 0.0)
        can_reuse = self._work is not None and reuse.can_reuse(reuse.EarlierWork(self._work.task), task)
        if not is_repeated and not (self._keeps_work and can_reuse):
            self._stop_unfinished_work()
            if task.phase == pb.TRAIN and self._has_spent_budget():
                self._running = None
                declined = ev.Declined(self.name, task.round, task.attempt, False, "DECLINE_BUDGET_SPENT")
                self._world.reach(lambda server: server.feed(declined))
                return
            self._start_work(task)
        self._send_if_ready()

    def _has_spent_budget(self) -> bool:
        """Under DP-SGD a hospital only counts its trainings, as a client does. It adds no noise."""
        noise = noise_of(self._world.setting.job)
        return noise is not None and len(self.trainings) >= noise.plan.trainings

    def _start_work(self, task: pb.Task) -> None:
        seconds = self._seconds if task.phase == pb.TRAIN else EVALUATION_SECONDS
        self._work = TimedWork(task, self._world.now, self._world.now + seconds)
        self._buffers.broadcast[:] = self._world.model
        self._transfer.sha256 = hashlib.sha256(self._world.model.tobytes()).digest()
        if task.phase == pb.TRAIN:
            self.trainings.append(self._work)
            self._buffers.working[:] = self._world.model
            generator = np.random.default_rng([self.examples, task.round])
            for weights in self._world.setting.down.views(self._buffers.working).values():
                weights += generator.integers(-3, 4, weights.shape).astype(weights.dtype)
        self._world.later(seconds, self._send_if_ready)

    def _stop_unfinished_work(self) -> None:
        if self._work is not None and self._world.now < self._work.ends_at:
            self._work.ends_at = self._world.now
            self._work = None

    def _send_if_ready(self) -> None:
        running, work = self._running, self._work
        if running is None or work is None or self.session is None or self._world.now < work.ends_at:
            return
        task = running.task
        token = {"job_uid": UID, "round": task.round, "attempt": task.attempt, "epoch": task.epoch}
        if task.phase == pb.EVALUATE:
            result = pb.Evaluation(**token, num_examples=self.examples, metrics={"loss": 1.0})
        elif self._waits_for_masks(task):
            return
        else:
            result = pb.UpdateHeader(**token, steps_done=STEPS, steps_planned=STEPS)
        self._running = None
        reply = now(self._protection.seal(running, result, self._transfer))
        plain = masked = None
        if isinstance(reply, pb.UpdateHeader):
            plain = b"".join(map(bytes, self._transfer.frames(gradients=False)))
        if running.masked:
            masked = b"".join(map(bytes, running.masked()))
            self.masked_bytes.append(masked)
        self._world.reach(lambda server: server.take_reply(self.name, reply, plain, masked))

    def _waits_for_masks(self, task: pb.Task) -> bool:
        if self._world.folder is None:
            return False
        held = self._protection.aggregation.silo.find(UPDATES, token_of(task))
        return held is None or (held.sum is not None and not held.sum.has_masks)
