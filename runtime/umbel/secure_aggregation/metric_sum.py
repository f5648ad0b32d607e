"""Sums the silos' masked metrics. Each silo sends a vector of 64-bit words, in chunks inside SumStep messages."""

import copy
from collections.abc import Callable

import numpy as np

from umbel.aggregation.release import Reducer
from umbel.common.contracts.gain_baselines import is_gain
from umbel.job import FederatedJob
from umbel.privacy.terms import JobTerms
from umbel.secure_aggregation import census
from umbel.secure_aggregation.evaluation_census import EvaluationCensus
from umbel.secure_aggregation.metric_words import MetricWords
from umbel.secure_aggregation.server_sum import ServerSum, SumStage
from umbel.wire import umbel_pb2 as pb


class MetricSum(ServerSum):
    """The server's secure sum of the metrics of one training or evaluation.

    With its key shares, each silo sends a masked list of the metrics that it has (see `census`). The masks of these
    lists cancel only if all arrive. So if a silo drops out between keys and shares, the sum begins again without it.
    It also does if a later dropout may have left a gain with too few silos. Nothing has been unmasked by then, and the
    new census tells which gains are left.
    """

    def __init__(
        self,
        job: FederatedJob,
        context: pb.SumContext,
        send: Callable[[str, pb.SumStep], None],
        now: float,
        patience: float,
    ) -> None:
        super().__init__(context, send, now, patience)
        terms = JobTerms.of(job)
        self._names = terms.sent_metrics
        self._evaluation = EvaluationCensus(terms)
        self._min_cohort = job.spec.privacy.min_cohort
        self.tick(now)

    def _start(self, context: pb.SumContext, now: float) -> None:
        self._layout: MetricWords | None = None
        self._total = np.zeros(0, np.uint64)
        self._incomplete: dict[str, bytearray] = {}  # the chunks of each silo's vector so far
        self._summed: set[str] = set()  # the silos whose vectors are in the total
        super()._start(context, now)

    def take(self, silo: str, step: pb.SumStep, now: float) -> None:
        if step.WhichOneof("step") == "words" and self.collects_from(silo) and silo not in self._summed:
            self._receive_chunk(silo, step.words)
        elif step.WhichOneof("step") == "shares" and self.stage is SumStage.SHARES:
            self._receive_census_entry(silo, step.census.get(silo, b""))
        super().take(silo, step, now)

    def _receive_census_entry(self, silo: str, entry: bytes) -> None:
        if silo in self.present and len(entry) == census.entry_bytes(self._names) + self._evaluation.nbytes:
            self.census[silo] = entry
        else:
            self.drop([silo])

    def _advance_stage(self, now: float) -> None:
        some_dropped_out = self.present != self.keys.keys()
        if self.stage is SumStage.SHARES and some_dropped_out:
            self._restart_without_dropouts(now)
        else:
            super()._advance_stage(now)

    def _restart_without_dropouts(self, now: float) -> None:
        context = copy.copy(self.context)
        for silo in self.context.cohort.keys() - self.present:
            del context.cohort[silo]
        self._start(context, now)

    def _receive_chunk(self, silo: str, words: pb.Words) -> None:
        data = self._incomplete.setdefault(silo, bytearray())
        # A silo that reconnects sends all chunks again, so only the next one counts.
        if words.offset == len(data) and len(data) + len(words.data) <= self._total.nbytes:
            data += words.data
        if len(data) == self._total.nbytes:
            self._total += np.frombuffer(self._incomplete.pop(silo), np.uint64)
            self._summed.add(silo)

    def tick(self, now: float) -> None:
        if self.stage is SumStage.KEYS:
            self._keep_to_earlier_survivors()
        super().tick(now)
        if self.stage is not SumStage.COLLECTING:
            return
        # Collecting has just begun. Only now is the census complete, and with it the length of the vectors.
        if self._layout is None:
            self._layout = MetricWords(
                self.census.values(), self._names, self.context.threshold, self._min_cohort, evaluation=self._evaluation
            )
            self._total = np.zeros(self._layout.length + 1, np.uint64)  # the last word is the checksum
            self.deadline = now + self._patience
        if self.present <= self._summed or (self.deadline is not None and now >= self.deadline):
            if len(self._summed) < self._layout.min_survivors:  # the silos would refuse to unmask this sum
                self.drop(self.present - self._summed)
                if len(self.present) < self.context.threshold:
                    return self.fail()
                self._restart_without_dropouts(now)
                return self.tick(now)
            self.close(self._summed, now)

    def _keep_to_earlier_survivors(self) -> None:
        """If this sum was unmasked before, drops the silos that were not in it. The journals allow no others."""
        for keys in list(self.keys.values()):
            earlier_survivors = keys.bound
            if earlier_survivors:
                self.drop(self.present.difference(earlier_survivors))

    def unmask_metrics(self, reducer: Reducer) -> dict[str, int] | None:
        """Fills ``reducer``, and returns the number of silos behind each metric; None if there is no valid sum."""
        layout = self._layout
        if self.stage is not SumStage.DONE or layout is None or not self.unmask(self._total, layout.long_numbers()):
            return None
        if not layout.decode(self._total[:-1], len(self.survivors), reducer):
            return None
        return {name: reducer.sums[name].members for name in self._names if not is_gain(name)}
