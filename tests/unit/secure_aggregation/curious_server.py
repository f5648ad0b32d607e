"""A server that keeps every sum that it can unmask."""

from collections import defaultdict
from pathlib import Path

import numpy as np
from reference.cases import Case
from reference.deployment import Crash
from reference.masked import MaskedDeployment

from umbel.rounds import events as ev
from umbel.secure_aggregation.masking_silo import UPDATES
from umbel.secure_aggregation.server_sum import SumStage
from umbel.secure_aggregation.update_words import locate_long_numbers
from umbel.wire import umbel_pb2 as pb

CHECKPOINT = ("before", "checkpoint")


class OneRound(Case):
    total = 1


class Curious(MaskedDeployment):
    """A server that unmasks each sum as soon as it has the shares, and crashes once.

    Silo a has time for ``steps[0]`` before the crash and ``steps[1]`` after it; None means all. If it ``leaves``, it
    does so after its first upload. Either way it comes back as a new process.
    """

    def __init__(
        self, folder: Path, crash: tuple[str, str], steps: tuple, *, leaves: bool, algorithm: str = "FedAvg"
    ) -> None:
        self.unmasked: dict[int, dict[bytes, np.ndarray]] = defaultdict(dict)  # by kind and id
        self.checkpoint_times: list[float] = []
        self._kinds: dict[bytes, str] = {}
        self._crash, self._allowed_steps, self._leaves = crash, steps, leaves
        self._is_away = False
        super().__init__(OneRound(algorithm=algorithm, masks="Quorum"), folder)

    def connect(self, name: str, *, restart: bool = False) -> None:
        self._is_away = False
        super().connect(name, restart=restart or name == "a")

    def perform(self, action, task, cut=None):
        is_limited = action.silo == "a" and not action.evaluation
        return super().perform(action, task, self._allowed_steps[self.epoch - 1] if is_limited else None)

    def upload(self, task, result, answer) -> None:
        super().upload(task, result, answer)
        if answer.silo == "a" and self._leaves and self.epoch == 1:
            self._is_away = True
            self.core.handle(ev.Left("a", self.core.engine._state.membership.session_number("a")))

    def deliver(self, name: str, step: pb.SumStep) -> None:
        if step.begin:
            self._kinds[step.id] = pb.SumContext.Kind.Name(pb.SumContext.FromString(step.begin).kind)
        if not (name == "a" and self._is_away):
            super().deliver(name, step)
        for secure_sum in self.masks._open_sums():
            if secure_sum.stage is SumStage.DONE and secure_sum.id not in self.unmasked[secure_sum.context.kind]:
                self.unmasked[secure_sum.context.kind][secure_sum.id] = self._unmask(secure_sum)
        if (self.epoch, name) == (1, "f") and (self._kinds[step.id], step.WhichOneof("step")) == self._crash:
            raise Crash

    def _unmask(self, secure_sum) -> np.ndarray:
        has_updates = secure_sum.context.kind == UPDATES
        words = (self.model.words if has_updates else secure_sum._total).copy()
        in_updates = locate_long_numbers(self.model.query, self.model.strategy, fine=False)
        assert secure_sum.unmask(words, in_updates if has_updates else secure_sum._layout.long_numbers())
        return words

    async def checkpoint(self, round_: int, state) -> bool:
        self.checkpoint_times.append(self.now)
        if self.epoch == 1 and self._crash == CHECKPOINT:
            raise Crash
        return await super().checkpoint(round_, state)

    def count_different_sums(self) -> int:
        """Runs the job, and returns the largest number for any kind of sum."""
        self.run()
        assert (self.end.outcome, self.epoch) == ("Complete", 2)
        return max(len({words.tobytes() for words in sums.values()}) for sums in self.unmasked.values())
