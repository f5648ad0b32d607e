"""Suppresses a model's covariance matrix and measures of fit where they would reveal a few rows.

Coefficients alone do not give the sums from which they were computed, but with the covariance matrix they do: the sum
of each column over the model's rows, at each level. R² gives the response's sum of squares. If another step has the
same sums over almost the same rows, those of the remaining rows follow. This runs after the last step, so that these
extras never cause a step to be refused.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from umbel.analytics.exact.step_cells import StepCells
from umbel.analytics.exact.term_tables import has_small_cells
from umbel.analytics.grid import snapped
from umbel.analytics.leverage import span
from umbel.analytics.models.glm_questions import GlmSpec
from umbel.analytics.models.student import FREEDOM, joint_p
from umbel.analytics.rows import Floats
from umbel.manifest.fields.analysis import Analysis, Describe, Glm, Survival
from umbel.sdk.questions import ProgramError, Silos
from umbel.tables.columns import key

# The cells in which a step has a column (see `StepCells`), each divided by the levels of further columns.
RowSets = tuple[int, str, tuple[str, ...]]
MAX_SETS = 1024
TEST_DIGITS = 3
LIKELIHOOD = ("logLikelihood", "aic")


def suppress_moments(silos: Silos, analysis: Analysis, results: Sequence[dict[str, Any]], least: int) -> None:
    """Sets to None what the models of a finished job may not publish. `blur_rows` has been applied to ``results``."""
    steps = [index for index, result in enumerate(results) if "failed" not in result]
    hazards = [result["cox"] for result in results if result.get("cox")]

    @functools.cache
    def reveals_rows(column: str, by_level: bool) -> bool:
        return _unless_refused(differ_by_few, silos, analysis, steps, column=column, least=least, by_level=by_level)

    def exposed(index: int) -> bool:
        step = analysis.steps[index].glm
        if step:
            columns = GlmSpec(analysis, step).response.column, *step.predictors
            differs = results[index]["rows"] is None or any(reveals_rows(name, by_level=True) for name in columns)
        else:  # it would turn the difference between two models into the values of the rows that only one has
            differs = len(hazards) > 1 and any(other["rows"] is None for other in hazards)
        return differs or _unless_refused(has_small_cells, silos, analysis, index, least)

    for index in steps if least > 1 else ():
        result = results[index].get("cox") or results[index]
        family = result.get("family")
        if family in ("Gaussian", "Poisson"):  # a logistic likelihood is only the deviance
            secret: set[str] = set()
            if result["rows"] is None:
                secret = {"rSquared", *LIKELIHOOD}
            elif reveals_rows(result["response"], by_level=False):
                secret = {"rSquared"} if family == "Gaussian" else {*LIKELIHOOD}
            result |= dict.fromkeys(secret & result.keys())
        if "covariance" in result and exposed(index):
            result["covariance"] = None
        if result.get("covariance") is None:
            _round_tests(result)


def _unless_refused(reveals: Callable[..., bool], *arguments: Any, **keywords: Any) -> bool:
    """What cannot be checked, because a silo has Umbel 0.2 or a question fails, counts as revealing."""
    try:
        return reveals(*arguments, **keywords)
    except ProgramError:
        return True


def _round_tests(result: dict[str, Any]) -> None:
    """Rounds the joint tests, since that of two coefficients would give their covariance."""
    for test in result.get("jointTests", ()):
        if test["statistic"] is not None:
            test["statistic"] = snapped(test["statistic"], TEST_DIGITS)
            test["p"] = joint_p(test["statistic"], test["degreesOfFreedom"], result.get(FREEDOM))


def differ_by_few(
    silos: Silos, analysis: Analysis, steps: Sequence[int], column: str, least: int, *, by_level: bool
) -> bool:
    """Returns whether these steps sum a column, or those with a common source, over rows that differ by a few."""
    sources = {name: set(map(key, analysis.sources(name))) for name in analysis.columns}
    sets = [
        (index, name, by)
        for index in steps
        for _, name, by in row_sets(analysis, index)
        if sources[name] & sources[column] and (by_level or not by)
    ]
    if len({index for index, _, _ in sets}) < 2:
        return False
    width = sum(
        StepCells.of(analysis, analysis.steps[index].settings, name).count
        * math.prod(len(analysis.columns[other].categories) for other in by)
        for index, name, by in sets
    )
    if width > MAX_SETS:
        return True

    def ask(basis: Floats, measures: Sequence[Floats]) -> Mapping[str, Any]:
        return silos.sum("set_leverages", sets=sets, basis=basis, measures=list(measures))

    pairs = silos.sum("set_products", sets=sets, basis=np.eye(width))["products"]
    return span.find_exposure(ask, span.orthonormal(pairs), least).few is not None


def row_sets(analysis: Analysis, index: int) -> Iterator[RowSets]:
    """Yields the sets of rows over which a step sums or counts each of its columns."""
    step = analysis.steps[index].settings
    if isinstance(step, Glm):
        model = GlmSpec(analysis, step)
        for name in dict.fromkeys((model.response.column, *step.predictors)):
            yield from ((index, name, by) for by in ((), *model.design.crossings))
    elif isinstance(step, Survival):
        yield from ((index, name, ()) for name in (step.event, step.by) if name)
    elif isinstance(step, Describe):
        for name in filter(None, (*analysis.described(step), step.by)):
            yield index, name, ()
            if analysis.columns[name].categories and name != step.by:
                yield index, name, (name,)
        for table in step.crosstabs:
            yield from ((index, name, (table.rows, table.columns)) for name in (table.rows, table.columns))
