"""The server's side of `glm`: it fits the model from summed derivatives."""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Any

import numpy as np

from umbel.analytics.models.conditioning import first_iterate
from umbel.analytics.models.families import FAMILIES
from umbel.analytics.models.glm_questions import GlmSpec
from umbel.analytics.models.newton import INTERCEPT, Iterate, inverse, maximize_likelihood
from umbel.analytics.models.survey import FittedModel, Parameters
from umbel.analytics.models.terms import summarize_estimates
from umbel.analytics.rows import Floats
from umbel.analytics.suppression import small
from umbel.sdk.questions import ProgramError, Silos


def center_of(survey: Mapping[str, Any]) -> float:
    """Returns the mean of the response less the offset."""
    return float(survey["response"] / survey["weight"]) - float(survey["offset"] / survey["weight"])


def fit_glm(
    silos: Silos,
    index: int,
    model: GlmSpec,
    survey: Mapping[str, Any],
    parameters: Parameters,
    hidden: Collection[str] = (),
    clusters: int = 0,
) -> FittedModel:
    """Fits the model by Newton's method, from the silos' summed derivatives.

    Args:
        clusters: The number of persons if the standard errors are clustered, otherwise 0.
    """
    step = model.step
    rows = int(survey["rows"])
    has_intercept = model.intercept and not step.adjust_for_silo  # one for all silos
    active = np.array([has_intercept, *parameters.active])
    names = ([INTERCEPT] if has_intercept else []) + parameters.names
    # Centered columns keep their digits in the information matrix even if they are years or timestamps.
    centers = survey["total"] / rows * has_intercept

    def ask(coefficients: Floats, chosen: Parameters, **further: bool) -> Iterate:
        full = np.zeros(len(active))
        full[active] = coefficients
        sums = silos.sum("glm_derivatives", step=index, coefficients=full, centres=centers, **chosen.payload, **further)
        return Iterate.of(coefficients, sums, active)

    # Start from the model with only an intercept. `uncenter` converts fitted coefficients to those of the formula.
    start = np.zeros(len(names))
    uncenter = np.eye(len(names))
    if has_intercept:
        mean_response = survey["response"] / survey["weight"]
        start[0] = FAMILIES[model.family].link(mean_response) - survey["offset"] / survey["weight"]
        uncenter[0, 1:] = -parameters.means
    first, parameters = first_iterate(
        partial(ask, start), parameters, [INTERCEPT] if has_intercept else [], within_silos=step.adjust_for_silo
    )
    # The fitted columns may be combinations of the formula's; see `conditioning`.
    uncenter[:, int(has_intercept) :] = uncenter[:, int(has_intercept) :] @ parameters.combinations.T
    # The intercept of the centered columns goes to infinity with any other coefficient.
    may_diverge = {*hidden, INTERCEPT} if hidden and has_intercept else hidden
    best = maximize_likelihood(
        partial(ask, chosen=parameters), first, names, may_diverge, quadratic=model.family == "Gaussian"
    )
    best = ask(best.coefficients, parameters, clustered=True) if clusters else best
    if step.has_robust_errors and best.scores is None:
        raise ProgramError("the silos' clients are too old to default to robust errors; set `robust: true`")
    freedom = rows - len(names) - int(survey["silos"]) * step.adjust_for_silo
    dispersion = best.deviance / freedom if model.family == "Gaussian" else 1.0
    # The inverse of the information, or with robust errors the sandwich: inverse · scores · inverse.
    bread = uncenter @ inverse(best.information)
    covariance = dispersion * bread @ uncenter.T if best.scores is None else bread @ best.scores @ bread.T
    if clusters:  # the correction for few clusters, as in Stata and statsmodels
        covariance *= clusters / max(clusters - 1, 1) * (rows - 1) / freedom
    result = _describe_model(model) | {
        "references": parameters.references,
        **summarize_estimates(model.design, parameters, names, uncenter @ best.coefficients, covariance),
        **({"covariance": (covariance + covariance.T) / 2} if step.covariance else {}),
        "deviance": best.deviance,
        "dispersion": dispersion,
    }
    return FittedModel(result, parameters)


def _describe_model(model: GlmSpec) -> dict[str, Any]:
    return {
        "formula": model.step.formula,
        "family": model.family,
        "response": model.response.column,
        "event": model.levels[1] if model.levels else None,
        "weights": model.step.weights,
        "offset": model.step.offset,
        "robust": model.step.has_robust_errors,
        "adjustForSilo": model.step.adjust_for_silo,
    }


def check_response(model: GlmSpec, survey: Mapping[str, Any], min_count: int) -> None:
    nonzero = int(survey["nonzero"])
    not_one = int(survey["notOne"])
    if not nonzero or not not_one:
        raise ProgramError(f"{model.response} is the same in all rows; check its column and `where`")
    if small(nonzero, min_count) or small(not_one, min_count):
        fault = f"{model.response} is the same in all but fewer than {min_count} rows, which the model would reveal"
        raise ProgramError(f"{fault}; use more rows, or a more frequent outcome")


def require_family(model: GlmSpec, survey: Mapping[str, Any], min_count: int) -> None:
    """Refuses to choose between a linear and a logistic model for a response of zeros and ones.

    A few other values change nothing, or the refusal would reveal whether they exist.

    Raises:
        ProgramError: The step has to declare its family.
    """
    others = int(survey["nonzero"]) + int(survey["notOne"]) - int(survey["rows"])
    if model.step.family is None and not model.levels and others < max(1, min_count):
        remedy = "set `family: Binomial` for a logistic model, or `family: Gaussian` for a linear one"
        raise ProgramError(f"`family` is missing, and {model.response} is 0 or 1 in all or nearly all rows; {remedy}")
