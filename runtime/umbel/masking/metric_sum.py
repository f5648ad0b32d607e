"""The server's secure sum of metrics, whose masked words come with the steps of the protocol."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from umbel.aggregation.release import Reducer
from umbel.job import FederatedJob
from umbel.masking.metric_words import MetricWords
from umbel.masking.server_sum import ServerSum, SumStage
from umbel.privacy.terms import JobTerms
from umbel.wire import umbel_pb2 as pb


class MetricSum(ServerSum):
    """The server's secure sum of the metrics of one training or evaluation."""

    def __init__(
        self,
        job: FederatedJob,
        context: pb.SumContext,
        send: Callable[[str, pb.SumStep], None],
        now: float,
        wait: float,
    ) -> None:
        super().__init__(context, send, now, wait)
        self._job = job
        self._layout: MetricWords | None = None
        self._total = np.zeros(0, np.uint64)
        self._arriving: dict[str, bytearray] = {}
        self._summed: set[str] = set()
        self.tick(now)

    def take(self, silo: str, step: pb.SumStep, now: float) -> None:
        if step.WhichOneof("step") == "words" and self.collects_from(silo) and silo not in self._summed:
            self._take_words(silo, step.words)
        super().take(silo, step, now)

    def _take_words(self, silo: str, words: pb.Words) -> None:
        data = self._arriving.setdefault(silo, bytearray())
        if words.offset == len(data) and len(data) + len(words.data) <= self._total.nbytes:
            data += words.data
        if len(data) == self._total.nbytes:
            self._total += np.frombuffer(self._arriving.pop(silo), np.uint64)
            self._summed.add(silo)

    def tick(self, now: float) -> None:
        if self.stage is SumStage.KEYS:
            self._keep_to_earlier_survivors()
        super().tick(now)
        if self.stage is not SumStage.COLLECTING:
            return
        if self._layout is None:
            names, least = JobTerms.of(self._job).sent_metrics, self._job.spec.privacy.min_cohort
            self._layout = MetricWords(self.keys, names, self.context.threshold, least)
            self._total, self.deadline = np.zeros(self._layout.length + 1, np.uint64), now + self._patience
        if self.present <= self._summed or (self.deadline is not None and now >= self.deadline):
            self.close(self._summed, now)

    def _keep_to_earlier_survivors(self) -> None:
        for keys in list(self.keys.values()):
            if keys.bound:
                self.drop(self.present.difference(keys.bound))

    def result(self, into: Reducer) -> dict[str, frozenset[str]] | None:
        """Fills ``into``, and returns the silos behind each metric; None if there is no sum."""
        layout = self._layout
        if self.stage is not SumStage.DONE or layout is None or not self.unmask(self._total, layout.long_numbers()):
            return None
        if not layout.decode(self._total[:-1], len(self.survivors), into):
            return None
        return {name: silos.intersection(self.survivors) for name, silos in layout.having.items()}
