"""The silo's side of `glm`: the questions that it answers."""

from collections.abc import Iterator
from typing import Any

import numpy as np

from umbel.analytics.headcount import sum_by_person
from umbel.analytics.models.design import Design, evaluate_factor
from umbel.analytics.models.families import FAMILIES
from umbel.analytics.models.survey import ModelSums, drop_incomplete_rows
from umbel.analytics.rows import Batch, Floats, check_array, select_batches, step_of
from umbel.manifest.fields.analysis import Analysis, Glm
from umbel.manifest.formula import parse_factor, parse_formula
from umbel.manifest.thresholds import is_rounded
from umbel.sdk.questions import QuestionContext, Refusal, question


class GlmSpec:
    """A `glm` step with its formula parsed. The server and the silos build it from the same approved step."""

    def __init__(self, analysis: Analysis, step: Glm) -> None:
        formula = parse_formula(step.formula)
        assert formula.response is not None
        self.analysis = analysis
        self.step = step
        self.response = formula.response
        self.intercept = formula.intercept
        self.levels = analysis.columns[self.response.column].categories
        self.family = step.family or ("Binomial" if self.levels else "Gaussian")
        self.design = Design(analysis, formula, intercept=formula.intercept)
        self.offset = parse_factor(step.offset) if step.offset else None
        further = [self.response.column, step.weights, self.offset.column if self.offset else None]
        self.columns = [*self.design.columns, *filter(None, further)]

    def batches(self, ctx: QuestionContext) -> Iterator[tuple[Batch, int, int]]:
        return drop_incomplete_rows(select_batches(ctx, self.analysis, self.step, self.columns), self.step.weights)

    def outcomes(self, batch: Batch) -> tuple[Floats, Floats, Floats]:
        """Returns responses, weights and offsets."""
        response = evaluate_factor(self.response, batch)
        weights = batch[self.step.weights] if self.step.weights else np.ones_like(response)
        return response, weights, evaluate_factor(self.offset, batch) if self.offset else np.zeros_like(response)

    def check(self, response: Floats, weights: Floats) -> None:
        if (weights < 0).any():
            raise Refusal("NegativeWeight", f"{self.step.weights} must not be negative")
        if self.family == "Poisson" and (response < 0).any():
            raise Refusal("InvalidResponse", f"{self.response} must not be negative for the family Poisson")
        if self.family == "Binomial":
            shares = (response >= 0) & (response <= 1)
            if not (shares if self.step.weights else (response == 0) | (response == 1)).all():
                remedy = "set `levels` or `above` on the column, or set `weights` for proportions"
                raise Refusal("InvalidResponse", f"{self.response} must be 0 or 1 for the family Binomial; {remedy}")


def survey_glm(ctx: QuestionContext, index: int, model: GlmSpec) -> dict[str, Any]:
    """Returns the `ModelSums` of the silo's rows, which are read only once. ``silos`` is 0 if it sits the step out."""
    if ("glm", index) not in ctx.cache:
        survey = ModelSums(model.design, ("weight", "response", "offset", "nonzero", "notOne"))
        for batch, rows, dropped in model.batches(ctx):
            response, weights, offset = model.outcomes(batch)
            model.check(response, weights)
            sums: dict[str, Any] = {"weight": weights.sum(), "response": weights @ response, "offset": weights @ offset}
            survey.add(batch, rows, dropped, nonzero=(response != 0).sum(), notOne=(response != 1).sum(), **sums)
        # With one outcome in all rows, a silo's own intercept is infinite, and its rows say nothing of the others.
        varies = survey.sums["nonzero"] > 0 and (survey.sums["notOne"] > 0 or model.family == "Poisson")
        informative = varies or model.family == "Gaussian" or not model.step.adjust_for_silo
        ctx.cache["glm", index] = survey.answer(
            ctx, intercept=model.intercept, informative=informative, within_silos=model.step.adjust_for_silo
        )
    return dict(ctx.cache["glm", index])


class GlmQuestions:
    """The questions that a silo answers for the step `glm`."""

    @question
    def glm_survey(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        return survey_glm(ctx, step, GlmSpec(*step_of(ctx, step, Glm)))

    @question
    def glm_derivatives(
        self,
        ctx: QuestionContext,
        *,
        step: int,
        coefficients: Floats,
        centres: Floats,
        basis: Floats | None = None,
        clustered: bool = False,
    ) -> dict[str, Any]:
        """Returns the deviance and the log-likelihood's derivatives.

        Args:
            coefficients: The point at which to evaluate them, with the intercept first.
            centres: The shift of each column other than the intercept.
            basis: Combinations of the shifted columns. If given, the coefficients belong to these combinations.
            clustered: Whether to sum the scores by person before multiplying them.
        """
        model = GlmSpec(*step_of(ctx, step, Glm))
        if clustered and not is_rounded(ctx):
            raise Refusal("NotApproved", "only rounded results have clustered errors")
        survey = survey_glm(ctx, step, model)
        width = len(model.design.parameters) + 1
        coefficients = check_array(coefficients, (width,))
        centres = check_array(centres, (width - 1,))
        basis = None if basis is None else check_array(basis, (width - 1, width - 1))
        # With `adjustForSilo`, the silo fits its own intercept for these slopes, and never sends it.
        adjusted = model.step.adjust_for_silo and survey["silos"]
        if adjusted:
            centres = survey["total"] / survey["rows"]
            slopes = coefficients[1:] if basis is None else coefficients[1:] @ basis
            coefficients[0] = fit_silo_intercept(ctx, model, survey, slopes, centres)
        robust = model.step.has_robust_errors or clustered
        deviance = np.zeros(())
        gradient = np.zeros(width)
        information = np.zeros((width, width))

        def scores_of_rows() -> Iterator[tuple[Batch, Floats]]:
            """Sums the derivatives on the way, so that the rows are read once."""
            for batch, rows, _ in model.batches(ctx) if survey["silos"] else ():
                shifted = model.design.matrix(batch, rows) - centres[:, None]
                matrix = np.vstack([np.ones(rows), shifted if basis is None else basis @ shifted])
                response, weights, offset = model.outcomes(batch)
                residual, variance, loss = FAMILIES[model.family].terms(coefficients @ matrix + offset, response)
                deviance[...] += weights @ loss
                gradient[:] += matrix @ (weights * residual)
                information[:] += _gram(matrix * np.sqrt(weights * variance))
                if robust:
                    yield batch, matrix * (weights * residual)

        parts = sum_by_person(ctx, scores_of_rows()) if clustered else (part for _, part in scores_of_rows())
        scores = sum(map(_gram, parts), np.zeros((width, width)))
        weight = information[0, 0]
        if adjusted and weight > 0:
            # The Schur complement profiles the intercept out. Its line and column become 0.
            reduction = np.eye(width)
            reduction[:, 0] -= information[0] / weight
            gradient = reduction @ gradient
            information = reduction @ information @ reduction.T
            scores = reduction @ scores @ reduction.T
        answer = {"deviance": float(deviance), "gradient": gradient, "information": information, "weight": weight}
        return answer | ({"scores": scores} if robust else {})


def _gram(matrix: Floats) -> Floats:
    return matrix @ matrix.T


def fit_silo_intercept(
    ctx: QuestionContext, model: GlmSpec, survey: dict[str, Any], slopes: Floats, centers: Floats
) -> float:
    pieces = []
    for batch, rows, _dropped in model.batches(ctx):
        if rows:
            _, weights, offset = model.outcomes(batch)
            pieces.append((slopes @ (model.design.matrix(batch, rows) - centers[:, None]) + offset, weights))
    return FAMILIES[model.family].intercept(pieces, survey["response"] / survey["weight"], survey["weight"])
