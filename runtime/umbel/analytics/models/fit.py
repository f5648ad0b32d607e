"""How well a `glm` fits its rows: the log-likelihood, AIC, R² and AUC. It has the server's side and the silo's."""

import math
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
from scipy.special import gammaln, xlogy

from umbel.analytics.models.glm_questions import GlmSpec, survey_glm
from umbel.analytics.models.prediction import build_predictor, fitted_model
from umbel.analytics.rows import Floats, check_array, step_of
from umbel.analytics.suppression import Counts
from umbel.manifest.fields.analysis import Glm
from umbel.sdk.questions import QuestionContext, Refusal, Silos, question

FIRST_BINS = 64
PARTS = 8
REFINEMENTS = 6
NARROWEST = 1 / FIRST_BINS / PARTS**REFINEMENTS  # probabilities that are closer count as equal
NEGLIGIBLE = 1e-6  # a share of all pairs; at most 1,000 bins can have more
MAX_EDGES = FIRST_BINS + 1000 * PARTS * REFINEMENTS
DECIMALS = 3  # an exact AUC is a fraction that would give the number of events


def measure_fit(
    silos: Silos, index: int, model: GlmSpec, result: Mapping[str, Any], mean: float, min_count: int
) -> dict[str, Any]:
    """Returns the goodness-of-fit measures that apply to the model.

    A weighted model gets no likelihood, because sampling or propensity weights do not define one.

    Args:
        mean: The mean of the response minus the offset.
    """
    fit: dict[str, Any] = {}
    deviance = result["deviance"]
    rows = result["rows"]
    if model.family == "Gaussian":
        likelihood = -rows / 2 * (math.log(2 * math.pi * deviance / rows) + 1) if deviance > 0 else None
        center = mean if _fits_a_constant(model) else 0.0
        squares = silos.sum("glm_constants", step=index, mean=center)["total"]
        if squares > 0:
            fit["rSquared"] = 1 - deviance / squares
    elif model.family == "Poisson" and not model.step.weights:
        # The deviance is twice the distance from the saturated model.
        likelihood = silos.sum("glm_constants", step=index, mean=mean)["total"] - deviance / 2
    else:
        likelihood = -deviance / 2
    if model.step.auc:
        fitted = fitted_model(model.analysis, model.step, result)
        fit |= _estimate_auc(
            lambda edges: silos.sum("glm_ranks", step=index, fitted=fitted, edges=edges)["counts"], min_count
        )
    if likelihood is not None and not model.step.weights:
        parameters = len(result["coefficients"]) + result["silos"] * model.step.adjust_for_silo
        fit |= {"logLikelihood": likelihood, "aic": 2 * (parameters - likelihood)}
    return fit


def _fits_a_constant(model: GlmSpec) -> bool:
    """Whether the model has an intercept, or levels in its place. If not, R² compares it with 0, as in statsmodels."""
    design = model.design
    return model.intercept or any(all(design.levels[factor.column] for factor in term) for term in design.terms)


def _estimate_auc(ask: Callable[[Floats], Counts], min_count: int) -> dict[str, float]:
    """Returns the AUC from counts in bins of the predicted probability, and a bound on its error.

    The pairs within a bin count as ties. As for percentiles, a bin is split only if it has ``min_count`` rows.
    """
    edges = np.linspace(0, 1, FIRST_BINS + 1)
    while True:
        counts = ask(edges)
        others, events = counts / counts.sum(axis=1, keepdims=True)
        # The share of all pairs of an event and a non-event that lie in each bin, and so have no known order.
        unordered = others * events * (np.diff(edges) > NARROWEST)
        wide = np.flatnonzero((unordered > NEGLIGIBLE) & (counts.sum(axis=0) >= min_count))
        if not len(wide) or unordered.sum() < 10**-DECIMALS:
            break
        edges = np.union1d(edges, np.linspace(edges[wide], edges[wide + 1], PARTS + 1))
    # The chance that an event has a higher prediction than a non-event, with half of the ties.
    area = float(events @ (others.cumsum() - others / 2))
    # Half of the unordered pairs, and half a unit of the last decimal.
    error = math.ceil((unordered.sum() * 10**DECIMALS + 1) / 2) / 10**DECIMALS
    return {"auc": round(area, DECIMALS), "aucMaxError": error}


class FitQuestions:
    """The questions that a silo answers about a fitted `glm`."""

    @question
    def glm_constants(self, ctx: QuestionContext, *, step: int, mean: float) -> dict[str, Any]:
        """The log-likelihood of a saturated Poisson model, or else the sum of squares around ``mean``."""
        model = GlmSpec(*step_of(ctx, step, Glm))
        total = 0.0
        for batch, _, _ in model.batches(ctx) if survey_glm(ctx, step, model)["silos"] else ():
            response, weights, offset = model.outcomes(batch)
            if model.family == "Poisson":
                total += float(weights @ (xlogy(response, response) - response - gammaln(response + 1)))
            else:
                total += float(weights @ (response - offset - float(mean)) ** 2)
        return {"total": total}

    @question
    def glm_ranks(self, ctx: QuestionContext, *, step: int, fitted: Mapping[str, Any], edges: Floats) -> dict[str, Any]:
        """Rows by outcome, and by bin of the predicted probability."""
        model = GlmSpec(*step_of(ctx, step, Glm))
        if not model.step.auc:
            raise Refusal("NotApproved", "the step has no AUC")
        inner = check_array(edges, (min(len(edges), MAX_EDGES),))[1:-1]
        counts = np.zeros((2, len(inner) + 1), np.int64)
        predicted = build_predictor(ctx, step, fitted).values
        for batch, rows, _ in model.batches(ctx) if survey_glm(ctx, step, model)["silos"] else ():
            bins = np.searchsorted(inner, predicted(batch, rows))
            np.add.at(counts, (model.outcomes(batch)[0].astype(np.intp), bins), 1)
        return {"counts": counts}
