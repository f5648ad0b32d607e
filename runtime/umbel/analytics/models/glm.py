"""The server's side of `glm`: it fits the model from summed derivatives, and checks what the fit reveals."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import numpy as np

from umbel.analytics.basis import basis
from umbel.analytics.disclosure.checking import checking
from umbel.analytics.disclosure.models import ModelCheck
from umbel.analytics.models.conditioning import first_iterate
from umbel.analytics.models.families import FAMILIES
from umbel.analytics.models.fit import fit_of
from umbel.analytics.models.glm_questions import GlmSpec
from umbel.analytics.models.newton import INTERCEPT, Iterate, inverse, maximum
from umbel.analytics.models.survey import Parameters, parameters_of, rows_needed
from umbel.analytics.models.terms import estimated
from umbel.analytics.rows import Floats
from umbel.analytics.suppression import small
from umbel.manifest.fields.analysis import Analysis, Glm
from umbel.sdk.questions import ProgramContext, ProgramError, Silos


def glm(silos: Silos, ctx: ProgramContext, analysis: Analysis, index: int, step: Glm) -> dict[str, Any]:
    model = GlmSpec(analysis, step)
    found = silos.sum("glm_survey", step=index)
    result = basis(silos, ctx, index, found, rows_needed(model.design, ctx.min_examples, intercept=model.intercept))
    _check_response(model, found, ctx.min_examples)
    parameters = parameters_of(model.design, found, ctx.min_examples)
    shared = model.intercept and not step.adjust_for_silo  # the model has one intercept for all silos
    active, names = np.array([shared, *parameters.active]), [INTERCEPT] * shared + parameters.names
    # Centred columns keep their digits in the information matrix even if they are years or timestamps.
    centres = found["total"] / result["rows"] * shared

    def ask(coefficients: Floats, chosen: Parameters) -> Iterate:
        full = np.zeros(len(active))
        full[active] = coefficients
        sums = silos.sum("glm_derivatives", step=index, coefficients=full, centres=centres, **chosen.payload)
        return Iterate.of(coefficients, sums, active)

    start, uncentre = np.zeros(len(names)), np.eye(len(names))
    if shared:
        start[0] = FAMILIES[model.family].link(found["response"] / found["weight"]) - found["offset"] / found["weight"]
        uncentre[0, 1:] = -parameters.means
    first, parameters = first_iterate(
        partial(ask, start), parameters, [INTERCEPT] * shared, within_silos=step.adjust_for_silo
    )
    uncentre[:, int(shared) :] = uncentre[:, int(shared) :] @ parameters.combinations.T
    best = maximum(partial(ask, chosen=parameters), first, names, quadratic=model.family == "Gaussian")
    freedom = result["rows"] - len(names) - result["silos"] * step.adjust_for_silo
    dispersion = best.deviance / freedom if model.family == "Gaussian" else 1.0
    mean = float(found["response"] / found["weight"])
    check = ModelCheck(silos, index, parameters, ctx.min_examples, (mean, max(abs(mean), dispersion**0.5) or 1))
    with checking(result):
        check.terms(weighted=bool(step.weights))
        check.outcome(str(model.response))
    bread = uncentre @ inverse(best.information)
    covariance = dispersion * bread @ uncentre.T if best.scores is None else bread @ best.scores @ bread.T
    result |= {
        "formula": step.formula,
        "family": model.family,
        "response": model.response.column,
        "event": model.levels[1] if model.levels else None,
        "weights": step.weights,
        "offset": step.offset,
        "robust": step.robust,
        "adjustForSilo": step.adjust_for_silo,
        "references": parameters.references,
        **estimated(model.design, parameters, names, uncentre @ best.coefficients, covariance),
        **({"covariance": (covariance + covariance.T) / 2} if step.covariance else {}),
        "deviance": best.deviance,
        "dispersion": dispersion,
    }
    center = mean - float(found["offset"] / found["weight"])
    return result | fit_of(silos, index, model, result, center, ctx.min_examples)


def _check_response(model: GlmSpec, found: Mapping[str, Any], least: int) -> None:
    nonzero, not_one = int(found["nonzero"]), int(found["notOne"])
    if not nonzero or not not_one:
        raise ProgramError(f"{model.response} is the same in all rows; check its column and `where`")
    if small(nonzero, least) or small(not_one, least):
        fault = f"{model.response} is the same in all but fewer than {least} rows, which the model would reveal"
        raise ProgramError(f"{fault}; use more rows, or a more frequent outcome")
