"""Decides from the evaluation metrics whether a job ends early: ``stopWhen`` is met, or the model has diverged.

A growing loss has two thresholds. Suppose that it began at 2.0 and has fallen to 0.4. Above 0.4 + 1.5 × 0.4 = 1.0 it
has *risen*, which is only a warning. Above 0.4 + 10 × 0.4 = 4.4 it is *far*, and ten such in a row fail the job.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from umbel.job import FederatedJob, Metric
from umbel.manifest.fields.rounds import LOSS

DIVERGED_AFTER = 10  # evaluations in a row
MAX_SILO_SETS = 64  # that are remembered besides the current one
DIVERGENCE_FACTOR = 10.0  # times the lowest loss's magnitude, above it
RISE_FACTOR = 1.5  # times the lowest loss, above it. Overfitting can double a loss without costing accuracy.
LOST_PROGRESS = 0.02  # of the way from the first loss to the lowest
NOISE_WIDTHS = 6  # standard deviations, by which the lowest of many noisy losses can lie below another
# A loss has never improved if the first one is still the lowest so many rounds later, and lower by this share.
STALLED_ROUNDS = 9
STALLED_EXCESS = 0.1


@dataclass(slots=True)
class EarlyStopping:
    """Statistics of the released evaluations that decide whether a job ends early. Withheld metrics are ignored.

    The field names are the keys in the saved state.

    Attributes:
        far: The number of consecutive evaluations whose loss was infinite or far above the best loss.
        first: The first evaluation loss.
        best: The lowest evaluation loss.
        low: The lowest value so far of the metric in ``stopWhen``.
        high: The highest value so far of that metric.
        stale: The number of consecutive evaluations in which that metric did not improve.
        confirmed: The number of consecutive evaluations that met the metric's target on the reference set.
        silos: The digest of the set of silos to which ``first``, ``best``, ``low`` and ``high`` belong.
        others: The same four values for other sets of silos.
    """

    far: int = 0
    first: float | None = None
    best: float | None = None
    low: float | None = None
    high: float | None = None
    stale: int = 0
    confirmed: int = 0
    silos: str = ""
    others: Mapping[str, list[float | None]] = field(default_factory=dict)
    best_rounds: Mapping[str, int] = field(default_factory=dict)  # of the lowest losses, by digest
    rise: str = ""  # says that the latest loss is far above the lowest; empty if it is not
    risen: str | None = None  # the digest of the silos over which the loss has risen

    def switch_silo_set(self, silos: str) -> None:
        """Compare the next evaluation with the earlier ones over the silos with this digest."""
        if self.silos and silos != self.silos:
            others = {**self.others, self.silos: [self.first, self.best, self.low, self.high]}
            self.first, self.best, self.low, self.high = others.pop(silos, [None] * 4)
            self.others = dict(list(others.items())[-MAX_SILO_SETS:])
        self.silos = silos

    def observe(self, job: FederatedJob, metrics: Mapping[str, float], infinite: frozenset[str] = frozenset()) -> None:
        """Updates the statistics with one evaluation. NaN counts as undefined, not as an error.

        Args:
            infinite: The names of the metrics that were infinite.
        """
        declared = {metric.name: metric for metric in job.spec.metrics}
        if LOSS in infinite:
            self.far += 1
        elif LOSS in metrics and LOSS in declared:
            self._watch_loss(metrics[LOSS], declared[LOSS].range[1])
        rule = job.spec.rounds.stop_when
        if rule.metric is not None and rule.metric in metrics and rule.plateau is not None:
            self._watch_plateau(metrics[rule.metric], declared[rule.metric], rule.plateau.min_delta)

    def note_loss(self, round: int, loss: float, noise: float) -> None:
        """Sets ``rise`` if the loss is far above the lowest loss. Call this method before `observe`.

        The loss is compared with earlier losses over the same silos. A rise persists when the set of silos changes.
        Silos that have never evaluated together, as in buffered mode, are compared with other sets only if their loss
        is worse than the first loss of every other set.

        Args:
            noise: The standard deviation of the loss under differential privacy.
        """
        baselines = [self.silos]
        if self.risen is not None and self.risen in self.others:
            baselines.append(self.risen)
        first_losses = [first for first, *_ in self.others.values() if first is not None]
        if self.best is None and first_losses and loss > max(first_losses):
            baselines += self.others

        self.rise = ""
        self.risen = None
        for silos in baselines:
            self.rise = self._describe_rise(silos, round, loss, noise)
            if self.rise:
                self.risen = silos
                break

        if self.best is None or loss < self.best:
            remembered = {silos: number for silos, number in self.best_rounds.items() if silos in self.others}
            self.best_rounds = {**remembered, self.silos: round}

    def _describe_rise(self, silos: str, round: int, loss: float, noise: float) -> str:
        """Returns the warning if the loss has risen above the lowest one of these silos; otherwise an empty text."""
        first, lowest = (self.first, self.best) if silos == self.silos else self.others[silos][:2]
        if first is None or lowest is None or loss - lowest <= NOISE_WIDTHS * noise:
            return ""
        lowest_round = self.best_rounds.get(silos)
        when = "an earlier round" if lowest_round is None else f"round {lowest_round}"
        # Near zero, a healthy loss triples by chance. So a real part of the progress has to be lost too.
        if loss - lowest > max(RISE_FACTOR * abs(lowest), LOST_PROGRESS * (first - lowest)):
            return f"the last loss, {loss:.3g}, is far above the lowest, {lowest:.3g} in {when}"
        never_improved = lowest == first and round - (lowest_round or round) >= STALLED_ROUNDS
        if never_improved and not self.others and loss - lowest > STALLED_EXCESS * abs(lowest):
            return f"the loss has never improved: it was lowest in {when}, at {lowest:.3g}, and is now {loss:.3g}"
        return ""

    def _watch_loss(self, loss: float, top: float) -> None:
        """Counts a loss that is far above the best loss.

        Near zero, a loss may be ten times the best loss although the job is fine. Therefore a loss that is not higher
        than the first loss never counts. Any other loss at the ``top`` of the declared range counts, because the true
        loss may be much higher.
        """
        if self.first is None or self.best is None:
            self.first = loss
            self.best = loss
        far = loss > self.first and (loss > self.best + DIVERGENCE_FACTOR * abs(self.best) or loss >= top)
        self.far = self.far + 1 if far else 0
        self.best = min(self.best, loss)

    def _watch_plateau(self, value: float, metric: Metric, delta: float) -> None:
        """Count an evaluation without improvement. If neither direction is declared better, any change is an
        improvement."""
        if self.low is None or self.high is None:
            self.low = value
            self.high = value
            return
        lower = value < self.low - delta
        higher = value > self.high + delta
        improved = {1: higher, -1: lower, 0: lower or higher}[metric.direction]
        self.stale = 0 if improved else self.stale + 1
        self.low = min(self.low, value)
        self.high = max(self.high, value)

    @property
    def lowest_loss(self) -> float:
        """The lowest loss over any set of silos that is remembered."""
        losses = [self.best, *(best for _, best, *_ in self.others.values())]
        return min((loss for loss in losses if loss is not None), default=math.inf)

    @property
    def diverged(self) -> bool:
        return self.far >= DIVERGED_AFTER

    @property
    def divergence(self) -> str:
        """Explains to the user why the job counts as diverged."""
        best = "" if self.best is None else f", which was {self.best:.3g}"
        return f"in {self.far} evaluations in a row the loss was infinite or far above the best loss{best}"

    def describe_met_condition(self, job: FederatedJob, metrics: Mapping[str, float]) -> str | None:
        """Returns which condition of ``stopWhen`` is met, as text for the user; None if none is. Call `observe`
        before. The text has no value, since the round may not publish one."""
        rule = job.spec.rounds.stop_when
        if rule.metric is None or rule.metric not in metrics:
            return None
        value = metrics[rule.metric]
        if rule.at_least is not None and value >= rule.at_least:
            return f"{rule.metric} is at least {rule.at_least:.6g}"
        if rule.at_most is not None and value <= rule.at_most:
            return f"{rule.metric} is at most {rule.at_most:.6g}"
        if rule.plateau is not None and self.stale >= rule.plateau.patience:
            return f"{rule.metric} did not improve in {rule.plateau.patience} evaluations"
        return None

    def to_json(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in self.__slots__}

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> EarlyStopping:
        return cls(**{name: data[name] for name in cls.__slots__ if name in data})
