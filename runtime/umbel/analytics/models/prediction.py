"""A fitted `glm` as the server sends it, and its prediction for a silo's rows."""

from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.analytics.models.design import evaluate_factor
from umbel.analytics.models.families import FAMILIES
from umbel.analytics.models.glm_questions import GlmSpec, fit_silo_intercept, survey_glm
from umbel.analytics.models.newton import INTERCEPT
from umbel.analytics.rows import Batch, Floats, check_array, step_of
from umbel.manifest.fields.analysis import Analysis, Glm
from umbel.manifest.formula import parse_formula
from umbel.sdk.questions import QuestionContext, Refusal
from umbel.tables.later_columns import KnownResult

FITTED = "fitted"  # where a step with rounded results keeps its `fitted_model`, until the driver takes it out


def fitted_model(analysis: Analysis, step: Glm, result: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the intercept and a coefficient for each column of the design, and the levels that the model has seen."""
    model = GlmSpec(analysis, step)
    design = model.design
    estimates = {row["term"]: float(row["estimate"]) for row in result["coefficients"]}
    # The model has seen each reference level, and each level that has a coefficient.
    seen = {name: {design.levels[name].index(level)} for name, level in result["references"].items()}
    for name, parts in zip(design.names, design.parameters, strict=True):
        for part in parts:
            if name in estimates and design.levels[part.factor.column]:
                seen.setdefault(part.factor.column, set()).add(part.index)
    # In a model without an intercept, that name can only be a column's.
    intercept = estimates.get(INTERCEPT, 0.0) if model.intercept else 0.0
    return {
        "coefficients": [intercept, *(estimates.get(name, 0.0) for name in design.names)],
        "levels": {name: sorted(levels) for name, levels in seen.items()},
    }


def build_predictor(ctx: QuestionContext, index: int, fitted: Mapping[str, Any]) -> KnownResult:
    """Returns the expected response. It is missing where the model does not apply: for a missing predictor, a level
    that the model has not seen, a logarithm that does not exist, or a silo without an intercept."""
    model = GlmSpec(*step_of(ctx, index, Glm))
    coefficients = check_array(np.array(fitted["coefficients"], np.float64), (len(model.design.names) + 1,))
    intercept = coefficients[0]
    slopes = coefficients[1:]
    centers = np.zeros(len(coefficients) - 1)
    if model.step.adjust_for_silo:
        survey = survey_glm(ctx, index, model)
        if not survey["silos"]:
            return KnownResult((), lambda _, rows: np.full(rows, np.nan))
        centers = survey["total"] / survey["rows"]
        intercept = fit_silo_intercept(ctx, model, survey, slopes, centers)
    factors = [*parse_formula(model.step.formula).factors, *filter(None, [model.offset])]

    def predict(batch: Batch, rows: int) -> Floats:
        applies = np.ones(rows, np.bool_)
        for factor in factors:
            values = batch[factor.column]
            if model.design.levels.get(factor.column):
                applies &= np.isin(values, fitted["levels"][factor.column])
            else:
                applies &= values > 0 if factor.function == "log" else ~np.isnan(values)
        applicable = {name: values[applies] for name, values in batch.items()}
        linear = np.full(int(applies.sum()), intercept) + (
            evaluate_factor(model.offset, applicable) if model.offset else 0
        )
        for slope, center, line in zip(slopes, centers, model.design.matrix(applicable, len(linear)), strict=True):
            linear += slope * (line - center)  # unlike a matrix product, this rounds equal rows equally
        expected = np.full(rows, np.nan)
        with np.errstate(over="ignore"):
            expected[applies] = FAMILIES[model.family].mean(linear)
        if not np.isfinite(expected[applies]).all():
            raise Refusal("NotComputable", f"predict({model.step.name}): numeric overflow")
        return expected

    return KnownResult(model.step.predictors, predict)
