"""The partial likelihood of one stratum of a Cox model, with weights and with Efron's treatment of ties.

If d events are tied, there are d risk sets, from which the tied rows are removed in equal steps. Each of these sets
counts with the mean weight of the tied rows, as in R and lifelines. If two of five rows with a risk of 1 have the event
at one time, the two sets have the risks 5 and 4, where Breslow's method has 5 and 5.
"""

from typing import Any

import numpy as np

from umbel.analytics.rows import Floats

MIN_RISK = 1e-280
OVERSHOT = 1e30  # where risks underflow, this deviance makes the server halve its step


def flat_answer(width: int, deviance: float, *, robust: bool, trend: bool = False) -> dict[str, Any]:
    """Returns a deviance whose derivatives are 0."""
    square = np.zeros((width, width))
    answer = {"deviance": deviance, "gradient": np.zeros(width), "information": square, "weight": 0.0}
    answer |= {"trend": np.zeros(width), "times": np.zeros(3)} if trend else {}
    return answer | ({"scores": square} if robust else {})


def derivatives(
    times: Floats,
    events: Floats,
    weights: Floats,
    matrix: Floats,
    coefficients: Floats,
    *,
    robust: bool,
    persons: Floats | None = None,
    trend: bool = False,
) -> dict[str, Any]:
    """Returns the deviance and the log-likelihood's derivatives. ``times`` are sorted.

    With ``robust``, it adds the products of the weighted score residuals, for the sandwich of Lin and Wei (1989).
    They are first summed by ``persons``, if these are given. With ``trend``, it adds the sum of the Schoenfeld
    residuals times their times, and the number of these times, their sum, and the sum of their squares.
    """
    predictor = coefficients @ matrix
    predictor -= predictor.max()  # it cancels out, and keeps exp from overflowing
    risk = weights * np.exp(predictor)
    observed = weights * events

    sets = _RiskSets(times, events, observed, risk, matrix)
    if sets.risks.min() < MIN_RISK:
        return flat_answer(len(matrix), OVERSHOT, robust=robust, trend=trend)
    set_means = sets.term_sums / sets.risks

    expected = sets.expect_events(1)
    answer = {
        "deviance": 2 * (sets.weights @ np.log(sets.risks) - observed @ predictor),
        "gradient": matrix @ (observed - expected),
        # The sum of the risk sets' covariances of x, each as E[x xᵀ] - mean · meanᵀ.
        "information": (matrix * expected) @ matrix.T - (set_means * sets.weights) @ set_means.T,
        "weight": float(observed.sum()),
    }
    if trend:
        schoenfeld = matrix[:, events == 1] - set_means
        answer["trend"] = schoenfeld @ times[events == 1]
        answer["times"] = np.array([np.sum(times[events == 1] ** power) for power in range(3)])
    if robust:
        # A row's score residual sums (x - mean) · (observed - expected) over the risk sets: first x, then the means.
        residuals = matrix * (observed - expected)
        for line, means in zip(residuals, set_means, strict=True):
            line += sets.expect_events(means) - observed * sets.average_ties(means)
        if persons is not None:
            residuals = np.array([np.bincount(persons.astype(np.intp), line) for line in residuals])
        answer["scores"] = residuals @ residuals.T
    return answer


class _RiskSets:
    """The risk set of each event: its sum of risks, its sums of risk · x, and the weight with which it counts."""

    def __init__(self, times: Floats, events: Floats, observed: Floats, risk: Floats, matrix: Floats) -> None:
        self._events = events
        self._risk = risk

        # Sum the risk (line 0) and risk · x (the others) for each distinct time: of the rows at risk, and of events.
        _, starts, self._time_of_row = np.unique(times, return_index=True, return_inverse=True)
        self._distinct_times = len(starts)
        risk_terms = np.vstack([risk, matrix * risk])
        at_risk = np.cumsum(np.add.reduceat(risk_terms, starts, axis=1)[:, ::-1], axis=1)[:, ::-1]
        tied = np.add.reduceat(risk_terms * events, starts, axis=1)

        # The set of the k-th of d tied events, from k = 0, lacks k / d of the tied rows.
        self._time_of_event = time_of_event = self._time_of_row[events == 1]
        self._ties = np.bincount(time_of_event)[time_of_event]
        self._removed = (np.arange(len(time_of_event)) - np.searchsorted(time_of_event, time_of_event)) / self._ties
        sums = at_risk[:, time_of_event] - self._removed * tied[:, time_of_event]
        self.risks = sums[0]
        self.term_sums = sums[1:]
        self.weights = np.add.reduceat(observed, starts)[time_of_event] / self._ties

    def expect_events(self, factors: Floats | float) -> Floats:
        """Returns each row's risk times its cumulative hazard, with a factor for each risk set."""
        hazards = factors * self.weights / self.risks
        cumulative = np.cumsum(self._sum_by_time(hazards))[self._time_of_row]
        # A row with an event is only partly in the sets of its own time.
        spared = self._sum_by_time(self._removed * hazards)[self._time_of_row]
        return np.asarray(self._risk * (cumulative - self._events * spared))

    def average_ties(self, values: Floats) -> Floats:
        """Takes a value for each risk set, and returns for each row their mean over the sets of its time."""
        return self._sum_by_time(values / self._ties)[self._time_of_row]

    def _sum_by_time(self, values: Floats) -> Floats:
        return np.asarray(np.bincount(self._time_of_event, values, self._distinct_times), np.float64)
