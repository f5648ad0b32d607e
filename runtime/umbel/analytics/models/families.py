"""The families of `glm`, each with its canonical link."""

import math
from collections.abc import Sequence
from typing import Protocol

import numpy as np
from scipy.optimize import brentq
from scipy.special import expit, logit, xlogy

from umbel.analytics.rows import Floats

Pieces = Sequence[tuple[Floats, Floats]]  # for each batch: linear predictors and weights
MAX_EXPONENT = 50  # keeps the sums of a step that overshoots finite, so that the server can halve it


class Family(Protocol):
    """A distribution of the response, with its canonical link."""

    def terms(self, predictor: Floats, response: Floats) -> tuple[Floats, Floats, Floats]:
        """Returns each row's residual, variance and deviance."""

    def link(self, mean: float) -> float: ...

    def mean(self, predictor: Floats) -> Floats: ...

    def intercept(self, pieces: Pieces, mean: float, weight: float) -> float:
        """Returns the intercept that fits best.

        Args:
            mean: The weighted mean of the responses.
            weight: The sum of the weights.
        """


class Gaussian:
    """The family of linear regression, with the identity link."""

    def terms(self, predictor: Floats, response: Floats) -> tuple[Floats, Floats, Floats]:
        residual = response - predictor
        return residual, np.ones_like(residual), residual**2

    def link(self, mean: float) -> float:
        return mean

    def mean(self, predictor: Floats) -> Floats:
        return predictor

    def intercept(self, pieces: Pieces, mean: float, weight: float) -> float:
        return mean - math.fsum(weights @ predictor for predictor, weights in pieces) / weight


class Binomial:
    """The family of logistic regression, with the logit link."""

    def terms(self, predictor: Floats, response: Floats) -> tuple[Floats, Floats, Floats]:
        yes = expit(predictor)
        no = expit(-predictor)
        rest = 1 - response
        # The last two terms are the saturated model's, and are 0 unless the response is a proportion.
        loss = np.logaddexp(0, predictor) - response * predictor + xlogy(response, response) + xlogy(rest, rest)
        return response * no - rest * yes, yes * no, 2 * loss

    def link(self, mean: float) -> float:
        return float(logit(mean))

    def mean(self, predictor: Floats) -> Floats:
        return np.asarray(expit(predictor))

    def intercept(self, pieces: Pieces, mean: float, weight: float) -> float:
        def excess(intercept: float) -> float:
            return math.fsum(weights @ expit(predictor + intercept) for predictor, weights in pieces) / weight - mean

        # There is no closed form. This far from the logit of the mean, all predictions lie on one side of it.
        reach = 1 + max(float(abs(predictor).max()) for predictor, _ in pieces)
        return float(brentq(excess, self.link(mean) - reach, self.link(mean) + reach, xtol=1e-14, maxiter=500))


class Poisson:
    """The family for counts, with the log link."""

    def terms(self, predictor: Floats, response: Floats) -> tuple[Floats, Floats, Floats]:
        predictor = np.minimum(predictor, MAX_EXPONENT)
        expected = np.exp(predictor)
        residual = response - expected
        return residual, expected, 2 * (xlogy(response, response) - response * predictor - residual)

    def link(self, mean: float) -> float:
        return math.log(mean)

    def mean(self, predictor: Floats) -> Floats:
        return np.exp(predictor)

    def intercept(self, pieces: Pieces, mean: float, weight: float) -> float:
        top = max(float(predictor.max()) for predictor, _ in pieces)
        exposure = math.fsum(weights @ np.exp(predictor - top) for predictor, weights in pieces)
        return math.log(mean * weight / exposure) - top


FAMILIES: dict[str, Family] = {"Gaussian": Gaussian(), "Binomial": Binomial(), "Poisson": Poisson()}
