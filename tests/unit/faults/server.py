"""The real coordinator with an in-memory disk, and a host that may crash before each effect."""

import copy
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from unit.faults.disk import Bytes, Disk, DiskFull
from unit.faults.setting import Setting
from unit.faults.witness import Witness

from umbel.core.coordinator import Coordinator
from umbel.core.global_model import Arrival
from umbel.core.host import SavedState, Step, complete
from umbel.core.round_record import RoundRecord
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.secure_aggregation.server_side import aggregation_of

Message = do.SendTask | do.SendWrapUp | do.SendCancel | do.EndSession | do.Finish
Ack = tuple[str, str]


class ServerCrash(Exception):
    """The process is gone; what was on disk remains."""


@dataclass(frozen=True, slots=True)
class Upload:
    """One PutUpdate: its header and its bytes."""

    silo: str
    epoch: int
    round: int
    attempt: int
    steps_done: int
    steps_planned: int
    update: Bytes
    loss: float


class SimulatedServer:
    """``danger`` is called before each effect and may raise ServerCrash; ``deliver`` hands a message to its member."""

    def __init__(
        self,
        setting: Setting,
        disk: Disk,
        witness: Witness,
        *,
        epoch: int,
        clock: Callable[[], float],
        danger: Callable[[], None],
        deliver: Callable[[Message], None],
    ) -> None:
        self.finished = False
        self._disk = disk
        self._witness = witness
        self.clock = self.date = clock
        self._danger = danger
        self._deliver = deliver
        self.global_model = aggregation_of(setting.job).model(
            setting.down, disk.model.copy(), copy.deepcopy(disk.arrays)
        )
        self._model = self.global_model.model
        self._steps: deque[Step] = deque()
        self._endings = 0
        self._folds = 0
        self._arriving: Any = None  # the update or the evaluation that is being handled
        saved = {**(disk.snapshot() or {}), "board": {"rounds": disk.history}}
        self._core = Coordinator(setting.job, self.global_model, self, self, epoch=epoch, members=None, saved=saved)
        self.engine, self.feed = self._core.engine, self._core.handle
        witness.restarted(disk.version, self._model, self.engine.snapshot()["committed"])

    @property
    def wake_at(self) -> float | None:
        return self.engine.wake_at

    # ---- what members do

    def put_update(self, upload: Upload) -> Ack:
        """Checks the token, then the values, then asks the engine, like the real PutUpdate."""
        before, endings, folds = self._image(), self._endings, self._folds
        ack = self._judge(upload)
        if self._endings > endings:
            return ack  # this answer abandoned an attempt or opened one, which empties the sums
        if ack[0] == "ACCEPTED":
            self._witness.accepted(upload.silo)
        if self._folds == folds:
            self._witness.refused(before, self._image())
        return ack

    def _judge(self, upload: Upload) -> Ack:
        verdict = self.engine.check_upload(upload.silo, upload.epoch, upload.round, upload.attempt)
        if verdict is not None:
            return verdict
        (examined,) = self.global_model.examine(upload.update[np.newaxis])
        if examined.fault is not None:
            self.feed(ev.UpdateSpoiled(upload.silo, upload.round, upload.attempt, examined.fault))
            return "REJECTED", examined.fault
        token = (upload.epoch, upload.round, upload.attempt)
        steps = (upload.steps_done, upload.steps_planned)
        scalars = {"loss": upload.loss}
        event = ev.UpdateArrived(upload.silo, *token, *steps, False, examined.norm, scalars)
        self._arriving = upload.update
        refusal = self._core.take_update(Arrival(event, upload.update, buffer_values=False))
        self._core.flush()
        return _ack(refusal)

    def put_evaluation(self, event: ev.EvaluationArrived) -> Ack:
        self._arriving = event
        return _ack(self._core.take_evaluation(event))

    def _image(self) -> bytes:
        """Every byte of the sums, to see whether one has changed."""
        held = self.global_model.aggregation.accumulator
        sums = [*held._sums.values(), *(it._digits for it in held._buffer_sums.values())]
        return b"".join(total.tobytes() for total in sums) + repr((held.weight, held.members)).encode()

    # ---- the host

    def act(self, action: do.Action) -> None:
        self._danger()
        match action:
            case do.OpenRound():
                self._witness.opened(action, self._model)
                self._endings += 1
            case do.Fold():
                self._folds += 1
                self._witness.folded(action, self._arriving)
            case do.CountEvaluation():
                self._witness.counted(action.silo, self._arriving.examples)
            case do.OpenEvaluation():
                self._witness.evaluating()
            case do.Commit():
                self._witness.closing(action.round)
            case do.Abandon():
                self._endings += 1
                self._witness.abandoned(self._model)
                self._witness.progressed(self.clock())
            case do.SendTask() | do.SendWrapUp() | do.SendCancel() | do.EndSession():
                self._deliver(action)

    def queue(self, step: Step) -> None:
        self._steps.append(step)

    @property
    def has_work(self) -> bool:
        return bool(self._steps)

    def work(self) -> None:
        """Runs one queued step."""
        self._danger()
        complete(self._steps.popleft())

    def submit(self, work: Callable[[], None]) -> None:
        work()

    async def compute(self, work: Callable[[], Any]) -> Any:
        return work()

    def finish(self, end: do.Finish) -> None:
        self._danger()
        self._witness.ended(end.outcome)
        self.finished = True
        self._deliver(end)

    # ---- the storage

    async def checkpoint(self, round: int, state: SavedState) -> bool:
        self._witness.aggregated(self._model)
        self._witness.training_released(state["pending"]["train"])
        self._danger()
        try:
            self._disk.checkpoint(round, self._model, self.global_model.arrays(), state)
        except DiskFull:
            return False
        self._witness.durable(round, self._model)
        self._witness.progressed(self.clock())
        self._danger()
        return True

    async def restore(self) -> None:
        self.global_model.restore(self._disk.model, copy.deepcopy(self._disk.arrays))

    async def save(self, state: SavedState, released: dict[str, Any] | None = None) -> None:
        self._disk.update(state, released)
        self._witness.written(state["engine"]["committed"])

    async def publish_results(self, results: Any, state: SavedState) -> None:
        await self.save(state)

    async def publish(self, record: RoundRecord, state: SavedState) -> None:
        released = record.to_json() if record.outcome == "Committed" else None
        await self.save(state, released)
        if released:
            self._witness.evaluation_released(record.evaluate)
            self._witness.released(released)
            self._witness.progressed(self.clock())


def _ack(refusal: do.Reject | None) -> Ack:
    return ("ACCEPTED", "") if refusal is None else (refusal.code, refusal.reason)
