"""The partial likelihood of one stratum of a Cox model, with weights and with Efron's treatment of ties.

If d events are tied, there are d risk sets, from which the tied rows are removed in equal steps. Each of these sets
counts with the mean weight of the tied rows, as in R and lifelines. If two of five rows with a risk of 1 have the event
at one time, the two sets have the risks 5 and 4, where Breslow's method has 5 and 5.
"""

from __future__ import annotations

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

    # Sum the risk (line 0) and risk · x (the others) for each distinct time: of the rows at risk, and of the events.
    _, starts, time_of_row = np.unique(times, return_index=True, return_inverse=True)
    risk_terms = np.vstack([risk, matrix * risk])
    at_risk = np.cumsum(np.add.reduceat(risk_terms, starts, axis=1)[:, ::-1], axis=1)[:, ::-1]
    tied = np.add.reduceat(risk_terms * events, starts, axis=1)

    # Each event has a risk set. That of the k-th of d tied events, from k = 0, lacks k / d of the tied rows.
    time_of_event = time_of_row[events == 1]
    ties = np.bincount(time_of_event)[time_of_event]
    removed = (np.arange(len(time_of_event)) - np.searchsorted(time_of_event, time_of_event)) / ties
    risk_sets = at_risk[:, time_of_event] - removed * tied[:, time_of_event]
    set_risks = risk_sets[0]
    if set_risks.min() < MIN_RISK:
        return flat_answer(len(matrix), OVERSHOT, robust=robust, trend=trend)
    set_means = risk_sets[1:] / set_risks
    set_weights = np.add.reduceat(observed, starts)[time_of_event] / ties

    def expect_events(factors: Floats | float) -> Floats:
        """Returns each row's risk times its cumulative hazard, with a factor for each risk set."""
        hazards = factors * set_weights / set_risks
        by_time = np.bincount(time_of_event, hazards, len(starts))
        # A row with an event is only partly in the sets of its own time.
        spared = np.bincount(time_of_event, removed * hazards, len(starts))
        return np.asarray(risk * (np.cumsum(by_time)[time_of_row] - events * spared[time_of_row]))

    expected = expect_events(1)
    answer = {
        "deviance": 2 * (set_weights @ np.log(set_risks) - observed @ predictor),
        "gradient": matrix @ (observed - expected),
        # The sum of the risk sets' covariances of x, each as E[x xᵀ] - mean · meanᵀ.
        "information": (matrix * expected) @ matrix.T - (set_means * set_weights) @ set_means.T,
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
            mean_by_time = np.bincount(time_of_event, means / ties, len(starts))
            line += expect_events(means) - observed * mean_by_time[time_of_row]
        if persons is not None:
            residuals = np.array([np.bincount(persons.astype(np.intp), line) for line in residuals])
        answer["scores"] = residuals @ residuals.T
    return answer
