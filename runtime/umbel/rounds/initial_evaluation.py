"""Compares each evaluation with that of the initial model, if ``spec.evaluation.initial`` has asked for one.

The comparison only warns. It has no part in ``model.keep``, ``stopWhen`` or divergence, so a job trains the same rounds
with and without it.
"""

import math
from dataclasses import dataclass

from umbel.job import FederatedJob, Metric
from umbel.manifest.fields.rounds import LOSS
from umbel.rounds.early_stopping import NOISE_WIDTHS, RISE_FACTOR
from umbel.rounds.events import Evaluated

# The kinds of warnings, which are also reasons of the job's condition.
WORSE_THAN_INITIAL = "WorseThanInitial"
NO_INITIAL_METRICS = "NoInitialMetrics"

FAR_WORSE = 0.25  # of the initial value, if both were measured on the same silos
WORSE_IN_A_ROW = 3  # evaluations, before a running job warns: a fine-tuning may dip at first


@dataclass(slots=True)
class InitialEvaluation:
    """The initial model's value of one metric, and how the later models compare with it.

    Attributes:
        metric: The loss, or without one the metric of ``model.keep``. Empty if neither was released.
        silos: The digest of the silos behind ``value``. Empty for a sample of devices.
        is_missing: The training silos have released no metric at all.
    """

    metric: str = ""
    value: float = 0.0
    silos: str = ""
    is_missing: bool = False
    worse_in_a_row: int = 0

    @classmethod
    def of(cls, job: FederatedJob, event: Evaluated) -> InitialEvaluation:
        names = [LOSS]
        if job.spec.model.keep:
            names.append(job.spec.model.keep.metric)
        for name in names:
            if name in event.metrics:
                return cls(name, event.metrics[name])
        return cls(is_missing=not event.metrics)

    def compare(self, job: FederatedJob, event: Evaluated, silos: str) -> None:
        """Compares a later evaluation with the initial evaluation, and counts consecutive results that are far worse.

        Args:
            silos: The digest of the silos that took part in the later evaluation.
        """
        if self.metric not in event.metrics and self.metric not in event.infinite:
            return
        metric = next((metric for metric in job.spec.metrics if metric.name == self.metric), None)
        if metric is None:
            return
        worse_by = metric.direction * (self.value - event.metrics.get(self.metric, math.inf))
        tolerance = max(FAR_WORSE * abs(self.value), NOISE_WIDTHS * event.noise.get(self.metric, 0.0))
        if not silos or silos != self.silos:
            tolerance = max(tolerance, self._tolerance_for_other_data(metric))
        self.worse_in_a_row = self.worse_in_a_row + 1 if worse_by > tolerance else 0

    def _tolerance_for_other_data(self, metric: Metric) -> float:
        """Returns the difference that the data of other silos or devices alone could explain: a factor of 2.5.

        A loss of 0.4 may grow to 1. A metric with a worst value may come 2.5 times nearer to that, as an accuracy does
        that falls from 1 to 0.4.
        """
        low, high = metric.range
        worst = high if metric.direction < 0 else low
        if worst == -math.inf and self.value > 0:  # a score without a declared range
            worst = 0
        return RISE_FACTOR * min(abs(self.value), abs(self.value - worst) / (1 + RISE_FACTOR))

    def warnings(self, *, ended: bool) -> dict[str, str]:
        if self.is_missing:
            return {
                NO_INITIAL_METRICS: "spec.evaluation.initial: the initial model has no metrics; check the silos' logs, "
                "spec.evaluation.timeoutSeconds, and the privacy thresholds; under differential privacy, the silos may "
                "hold out too few examples for the noise, or repeats may have used up its budget"
            }
        if self.worse_in_a_row >= (1 if ended else WORSE_IN_A_ROW):
            # An evaluation that lacks a silo publishes only its loss.
            measure = f", whose loss was {self.value:.3g}" if self.metric == LOSS else f" by {self.metric}"
            return {
                WORSE_THAN_INITIAL: (
                    f"the last model is far worse than the initial model{measure}; "
                    "check each silo's data and labels, and try a lower learning rate, in the silos or in "
                    "spec.strategy.parameters"
                )
            }
        return {}
