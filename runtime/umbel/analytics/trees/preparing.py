"""The server's questions before the first tree: who contributes what, the bins, and the first prediction."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from umbel.analytics.basis import summarize_basis
from umbel.analytics.trees.cells import SIZES, parts_of
from umbel.analytics.trees.feature_cells import FeatureCells
from umbel.analytics.trees.model import MAX_BINS, BoostingSetup, Feature
from umbel.analytics.trees.objective import Objective
from umbel.manifest.fields.analysis import Analysis, Column, Trees
from umbel.manifest.thresholds import silo_minimum
from umbel.sdk.questions import ProgramContext, ProgramError, Silos

LARGEST_TARGET = 1e17  # the file holds squares of it as float32


def prepare(
    silos: Silos, ctx: ProgramContext, index: int, analysis: Analysis, step: Trees
) -> tuple[BoostingSetup, dict[str, Any]]:
    """Returns the setup, and the part of the result that says what is behind it."""
    census = {name: sums.tolist() for name, sums in silos.sum("trees_census", step=index).items()}
    names = analysis.features(step)
    used = [name for name, offering in zip(names, census["offering"], strict=True) if offering >= ctx.min_cohort]
    fault = _explain_too_few(ctx, step, census, used)
    if fault:
        raise ProgramError(fault)
    numeric = [name for name in (*used, step.target) if not analysis.columns[name].categories]
    cells_of = _count_cells(silos, index, numeric, min(step.bins, MAX_BINS), ctx.min_examples)
    features = [
        _build_feature(name, analysis.columns[name], cells_of) if name in used else Feature(name) for name in names
    ]
    if not census["classes"]:
        setup = BoostingSetup(features, *_mean_and_scale(silos, index, step, cells_of[step.target], census["training"]))
    else:
        # Two classes start from their log odds, and more from a margin of 0.
        first, second, *others = census["classes"]
        probability = float(np.float32(second / max(first + second, 1)))
        setup = BoostingSetup(features, 0.0 if others else math.log(probability / (1 - probability)))
    return setup, summarize_basis(silos, ctx, index, census) | {
        "heldOutRows": census["rows"] - census["training"],
        "unusedFeatures": [name for name in names if name not in used],
    }


def _build_feature(name: str, column: Column, cells_of: Mapping[str, FeatureCells]) -> Feature:
    if column.has_indicators:
        return Feature(name, levels=len(column.categories))
    return Feature(name, cells_of[name].edges() if column.above is None else [0.5])


def _explain_too_few(ctx: ProgramContext, step: Trees, census: dict[str, Any], used: Sequence[str]) -> str | None:
    """Returns why there are too few silos, rows, features or classes, or None if there are enough."""
    min_rows = f"{ctx.min_examples} rows (minExamples)"
    min_silos = f"{ctx.min_cohort} silos (minCohort)"
    per_silo = min_rows if silo_minimum(ctx) == ctx.min_examples else f"{silo_minimum(ctx)} rows (minSiloRows)"
    if census["silos"] < ctx.min_cohort:
        return f"fewer than {min_silos} have {per_silo} with a value of {step.target}; widen `where`, or add silos"
    if census["rows"] < ctx.min_examples:
        return f"fewer than {min_rows} have a value of {step.target}; widen `where`, or add silos"
    if not used:
        return f"no feature has values in {per_silo} in each of {min_silos}; choose other features"
    if step.early_stopping and min(census["training"], census["rows"] - census["training"]) < ctx.min_examples:
        return f"fewer than {min_rows} are held out, or are left; change earlyStopping.heldOut, or remove earlyStopping"
    if census["classes"] and sum(count >= ctx.min_examples for count in census["classes"]) < 2:
        return f"fewer than two levels of {step.target} have {min_rows} to train on; merge levels, or widen `where`"
    return None


def _count_cells(
    silos: Silos, index: int, names: Sequence[str], bins: int, min_examples: int
) -> dict[str, FeatureCells]:
    cells_of = {name: FeatureCells(bins, min_examples) for name in sorted(names)}
    for level in range(len(SIZES)):
        parents = {name: counts.parents for name, counts in cells_of.items() if level == 0 or len(counts.parents)}
        if parents:
            counts = silos.sum("trees_cells", step=index, level=level, parents=parents)["counts"]
            ends = np.cumsum([len(parts_of(level, cells)) for cells in parents.values()])
            for name, column_counts in zip(parents, np.split(counts, ends[:-1]), strict=True):
                cells_of[name].refine(level, column_counts)
    return cells_of


def _mean_and_scale(silos: Silos, index: int, step: Trees, target: FeatureCells, rows: int) -> tuple[float, float]:
    low, high = target.bounds
    if max(-low, high) > LARGEST_TARGET:
        raise ProgramError(f"{step.target} has values beyond {LARGEST_TARGET:g}; list such codes in its `missing`")
    scale = 2.0 ** math.frexp(2 * (high - low))[1]
    # The gradients of predicting `low` add up to rows · (low - mean).
    total = int(silos.sum("trees_residual", step=index, base=low, scale=scale)["total"])
    return float(np.float32(low - total * Objective(0, scale).units[0] / rows)), scale
