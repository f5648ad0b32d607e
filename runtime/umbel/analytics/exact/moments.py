"""Suppresses a model's covariance matrix and measures of fit where they would give a small count."""

from collections.abc import Sequence
from typing import Any

from umbel.analytics.exact.term_tables import has_small_cells
from umbel.analytics.grid import snapped
from umbel.analytics.models.student import FREEDOM, joint_p
from umbel.manifest.fields.analysis import Analysis
from umbel.sdk.questions import ProgramError, Silos

TEST_DIGITS = 3
LIKELIHOOD = ("logLikelihood", "aic")


def suppress_moments(silos: Silos, analysis: Analysis, results: Sequence[dict[str, Any]], least: int) -> None:
    """Sets to None what the models of a finished job may not publish. `blur_rows` has been applied to ``results``."""
    for index, outcome in enumerate(results if least > 1 else ()):
        if "failed" in outcome:
            continue
        result = outcome.get("cox") or outcome
        has_secret_rows = result["rows"] is None
        # A logistic likelihood is only the deviance.
        if has_secret_rows and result.get("family") in ("Gaussian", "Poisson"):
            result |= dict.fromkeys({"rSquared", *LIKELIHOOD} & result.keys())
        is_secret = has_secret_rows and "family" in result
        if "covariance" in result and (is_secret or _may_have_small_cells(silos, analysis, index, least)):
            result["covariance"] = None
        if result.get("covariance") is None:
            _round_tests(result)


def _may_have_small_cells(silos: Silos, analysis: Analysis, index: int, least: int) -> bool:
    """A question that fails here must not cost the job its finished steps."""
    try:
        return has_small_cells(silos, analysis, index, least)
    except ProgramError:
        return True


def _round_tests(result: dict[str, Any]) -> None:
    """Rounds the joint tests, since that of two coefficients would give their covariance."""
    for test in result.get("jointTests", ()):
        if test["statistic"] is not None:
            test["statistic"] = snapped(test["statistic"], TEST_DIGITS)
            test["p"] = joint_p(test["statistic"], test["degreesOfFreedom"], result.get(FREEDOM))
