"""The server's questions before the first tree: who contributes what, the bins, and the first prediction."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from umbel.analytics.basis import summarize_basis
from umbel.analytics.trees.binning import FeatureCells
from umbel.analytics.trees.cells import SIZES, parts_of
from umbel.analytics.trees.model import MOST_BINS, BoostingSetup, Feature
from umbel.analytics.trees.objectives import Objective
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
    fault = _too_few(ctx, step, census, used)
    if fault:
        raise ProgramError(fault)
    numeric = [name for name in (*used, step.target) if not analysis.columns[name].categories]
    found = _distributions(silos, index, numeric, min(step.bins, MOST_BINS), ctx.min_examples)
    features = [_feature(name, analysis.columns[name], found) if name in used else Feature(name) for name in names]
    if not census["classes"]:
        setup = BoostingSetup(features, *_mean_and_scale(silos, index, step, found[step.target], census["training"]))
    else:
        first, second, *others = census["classes"]
        chance = float(np.float32(second / max(first + second, 1)))
        setup = BoostingSetup(features, 0.0 if others else math.log(chance / (1 - chance)))
    return setup, summarize_basis(silos, ctx, index, census) | {
        "heldOutRows": census["rows"] - census["training"],
        "unusedFeatures": [name for name in names if name not in used],
    }


def _feature(name: str, column: Column, found: Mapping[str, FeatureCells]) -> Feature:
    if column.has_indicators:
        return Feature(name, levels=len(column.categories))
    return Feature(name, found[name].edges() if column.above is None else [0.5])


def _too_few(ctx: ProgramContext, step: Trees, census: dict[str, Any], used: Sequence[str]) -> str | None:
    least = f"{ctx.min_examples} rows (minExamples)"
    cohort = f"{ctx.min_cohort} silos (minCohort)"
    own = least if silo_minimum(ctx) == ctx.min_examples else f"{silo_minimum(ctx)} rows (minSiloRows)"
    if census["silos"] < ctx.min_cohort:
        return f"fewer than {cohort} have {own} with a value of {step.target}; widen `where`, or add silos"
    if census["rows"] < ctx.min_examples:
        return f"fewer than {least} have a value of {step.target}; widen `where`, or add silos"
    if not used:
        return f"no feature has values in {own} in each of {cohort}; choose other features"
    if step.early_stopping and min(census["training"], census["rows"] - census["training"]) < ctx.min_examples:
        return f"fewer than {least} are held out, or are left; change earlyStopping.heldOut, or remove earlyStopping"
    if census["classes"] and sum(count >= ctx.min_examples for count in census["classes"]) < 2:
        return f"fewer than two levels of {step.target} have {least} to train on; merge levels, or widen `where`"
    return None


def _distributions(
    silos: Silos, index: int, names: Sequence[str], bins: int, min_examples: int
) -> dict[str, FeatureCells]:
    found = {name: FeatureCells(bins, min_examples) for name in sorted(names)}
    for level in range(len(SIZES)):
        parents = {name: counts.parents for name, counts in found.items() if level == 0 or len(counts.parents)}
        if parents:
            counts = silos.sum("trees_cells", step=index, level=level, parents=parents)["counts"]
            ends = np.cumsum([len(parts_of(level, cells)) for cells in parents.values()])
            for name, own in zip(parents, np.split(counts, ends[:-1]), strict=True):
                found[name].refine(level, own)
    return found


def _mean_and_scale(silos: Silos, index: int, step: Trees, target: FeatureCells, rows: int) -> tuple[float, float]:
    low, high = target.bounds
    if max(-low, high) > LARGEST_TARGET:
        raise ProgramError(f"{step.target} has values beyond {LARGEST_TARGET:g}; list such codes in its `missing`")
    scale = 2.0 ** math.frexp(2 * (high - low))[1]
    total = int(silos.sum("trees_residual", step=index, base=low, scale=scale)["total"])
    return float(np.float32(low - total * Objective(0, scale).units[0] / rows)), scale
