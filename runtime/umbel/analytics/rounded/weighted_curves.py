"""The variance of a weighted Kaplan-Meier curve, and the weighted log-rank test, for independent rows.

Greenwood's formula would take a weight of 3 for three patients. The robust variance sums the squares of how far each
row moves the estimate. That depends only on the row's weight, group, event and time, so the silos send the sums of the
weights and of their squares, in the shape (group, censored or event, moment).
"""

from typing import Any

import numpy as np
from scipy.special import chdtrc

from umbel.analytics.models.curves import CENSORED, EVENT, at_risk_of
from umbel.analytics.rows import Floats


def _ratio(above: Floats, below: Floats) -> Floats:
    return above / np.where(below > 0, below, np.inf)


def robust_variance(weights: Any, squares: Any) -> Floats:
    """Returns the variance of the logarithm of one group's survival, as R's ``survfit`` with ``robust = TRUE``."""
    at_risk = at_risk_of(weights).astype(np.float64)
    per_survivor = _ratio(np.ones(len(at_risk)), weights[CENSORED] + np.append(at_risk[1:], 0))
    gain = np.cumsum(_ratio(weights[EVENT], at_risk) * per_survivor)  # from a row that has had no event so far
    # Rows that have ended keep the influence that they had then. Those still at risk all have today's gain.
    ended = squares[CENSORED] * gain**2 + squares[EVENT] * (gain - per_survivor) ** 2
    return np.asarray(ended.cumsum() + np.append(at_risk_of(squares)[1:], 0) * gain**2, np.float64)


def robust_log_rank(weights: Any, squares: Any) -> dict[str, Any] | None:
    """Is the robust score test of R's ``coxph`` with the groups as its term, and Breslow's ties."""
    present = weights.any(axis=(1, 2))
    weights = weights[present]
    squares = squares[present]
    at_risk = at_risk_of(weights).astype(np.float64)
    shares = _ratio(at_risk, at_risk.sum(axis=0))
    hazard = _ratio(weights[:, EVENT].sum(axis=0), at_risk.sum(axis=0))
    score = np.zeros(len(weights))
    covariance = np.zeros((len(weights), len(weights)))
    for indicator, sums, squared in zip(np.eye(len(weights)), weights, squares, strict=True):
        # A row's score residual: its group's indicator less the shares at risk, at its event, less what was expected.
        excess = indicator[:, None] - shares
        censored = -np.cumsum(excess * hazard, axis=1)
        score += excess @ sums[EVENT]
        for kind, residuals in (CENSORED, censored), (EVENT, censored + excess):
            covariance += (residuals * squared[kind]) @ residuals.T
    score = score[1:]
    covariance = covariance[1:, 1:]
    if not covariance.any():
        return None
    statistic = float(score @ np.linalg.pinv(covariance, 1e-12) @ score)
    freedom = int(np.linalg.matrix_rank(covariance, 1e-12 * covariance.max()))
    return {"statistic": statistic, "degreesOfFreedom": freedom, "p": chdtrc(freedom, statistic)}
