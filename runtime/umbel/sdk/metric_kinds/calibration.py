"""Computes calibration statistics from a histogram of probabilities that has both outcomes."""

import math

import numpy as np

from umbel.sdk.metric_kinds.base import Details, Floats
from umbel.sdk.metric_kinds.histogram import BIN_OF_ONE, BIN_OF_ZERO, ScoreHistogram, sigmoid
from umbel.sdk.metric_kinds.intervals import DECIMALS, Z, locate_leading_digit, t_half_width

SLOPE = "calibration_slope"
INTERCEPT = "calibration_intercept"
OBSERVED_EXPECTED = "observed_expected"
BRIER = "brier"
STATISTICS = (SLOPE, INTERCEPT, OBSERVED_EXPECTED, BRIER)
MAX_ITERATIONS = 100
SMALL_BRIER = 0.01  # below this, as with rare events, three decimals have at most one significant digit
MAX_BRIER_DECIMALS = 6  # the bins of the scores do not support more


def compute_calibration(histogram: ScoreHistogram) -> Details:
    """Returns each statistic with its ``value`` and ``interval``, or with the reason why it is ``undefined``."""
    if not histogram.has_probabilities:
        return dict.fromkeys(STATISTICS, _undefined("the scores are not probabilities"))
    return {**_fit_line(histogram), OBSERVED_EXPECTED: _compare_events(histogram), BRIER: _compute_brier(histogram)}


def withhold_calibration(statistics: Details, reason: str) -> Details:
    """Returns the statistics with the reason in place of each value."""
    return {name: _undefined(reason) if "value" in found else found for name, found in statistics.items()}


def _estimate(value: float, low: float, high: float, *, decimals: int = DECIMALS) -> Details:
    value, low, high = (round(float(number), decimals) + 0.0 for number in (value, low, high))  # −0.0 becomes 0.0
    return {"value": value, "interval": [low, high]}


def _undefined(reason: str) -> Details:
    return {"undefined": reason}


def _fit_line(histogram: ScoreHistogram) -> Details:
    bins, negatives, positives = histogram
    if bins.tolist() == [BIN_OF_ONE, BIN_OF_ZERO]:
        return dict.fromkeys((SLOPE, INTERCEPT), _undefined("the scores are only 0 and 1, as for a yes-or-no rule"))
    if bins[0] == BIN_OF_ONE or bins[-1] == BIN_OF_ZERO:
        reason = (
            "a score is exactly 0 or 1, or within about 1e-15 of it; clip the scores, for example to 0.001 and 0.999"
        )
        return dict.fromkeys((SLOPE, INTERCEPT), _undefined(reason))
    of_negatives, of_positives = bins[negatives > 0], bins[positives > 0]
    if len(bins) > 1 and (of_negatives.max() <= of_positives.min() or of_positives.max() <= of_negatives.min()):
        return dict.fromkeys((SLOPE, INTERCEPT), _undefined("the scores separate the outcomes perfectly"))
    logits = histogram.logits
    ones = np.ones(len(bins))
    slope = _undefined("all scores are equal")
    if len(bins) > 1:
        slope = _fit_logistic(histogram, np.column_stack([logits - logits.mean(), ones]), offset=np.zeros(len(bins)))
    return {SLOPE: slope, INTERCEPT: _fit_logistic(histogram, ones[:, None], offset=logits)}


def _fit_logistic(histogram: ScoreHistogram, design: Floats, *, offset: Floats) -> Details:
    """Returns the first coefficient of a logistic regression with its Wald interval, by Newton's method."""
    _, negatives, positives = histogram

    def loss(coefficients: Floats) -> float:
        logits = offset + design @ coefficients
        return float(negatives @ np.logaddexp(0, logits) + positives @ np.logaddexp(0, -logits))

    coefficients = np.zeros(design.shape[1])
    for _ in range(MAX_ITERATIONS):
        risks = sigmoid(offset + design @ coefficients)
        expected = (negatives + positives) * risks
        try:
            covariance = np.linalg.inv((design.T * expected * (1 - risks)) @ design)
        except np.linalg.LinAlgError:
            break
        step = covariance @ (design.T @ (positives - expected))
        if not (np.isfinite(step).all() and covariance[0, 0] > 0):
            break
        if abs(step).max() < 1e-6:
            half_width = Z * math.sqrt(covariance[0, 0])
            return _estimate(coefficients[0], coefficients[0] - half_width, coefficients[0] + half_width)
        # For a badly calibrated model, a full step overshoots.
        limit = loss(coefficients) * (1 + 1e-12)
        while loss(coefficients + step) > limit:
            step /= 2
        coefficients += step
    return _undefined("the logistic regression does not converge")


def _compare_events(histogram: ScoreHistogram) -> Details:
    bins, negatives, positives = histogram
    if bins[0] == BIN_OF_ZERO:
        return _undefined("all scores are 0")
    sizes = negatives + positives
    ratio = float(positives.sum() / (sizes @ sigmoid(histogram.logits)))
    factor = math.exp(Z * math.sqrt(negatives.sum() / sizes.sum() / positives.sum()))
    return _estimate(ratio, ratio / factor, ratio * factor)


def _compute_brier(histogram: ScoreHistogram) -> Details:
    risks = sigmoid(histogram.logits)
    errors = np.concatenate([risks, 1 - risks]) ** 2
    counts = np.concatenate([histogram.negatives, histogram.positives])
    mean = float(np.average(errors, weights=counts))
    half_width = t_half_width(int(counts.sum()), float(counts @ (errors - mean) ** 2))
    decimals = max(DECIMALS, locate_leading_digit(half_width) + 1) if mean < SMALL_BRIER else DECIMALS
    decimals = min(decimals, MAX_BRIER_DECIMALS)
    return _estimate(mean, max(0.0, mean - half_width), min(1.0, mean + half_width), decimals=decimals)
