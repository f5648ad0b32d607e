"""The questions that a silo answers for trees. Columns, filter and limits come from the approved step."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.analytics.rows import step_of
from umbel.analytics.trees.cells import counts_in, parts_of
from umbel.analytics.trees.learner import Learner
from umbel.analytics.trees.model import MAX_BINS, BoostingSetup, Integers, digest_after
from umbel.analytics.trees.objective import Objective
from umbel.analytics.trees.rows import TreeRows
from umbel.manifest.fields.analysis import Trees
from umbel.sdk.questions import QuestionContext, Refusal, question
from umbel.tables.settings import TableSettings
from umbel.tables.table import table_of

Rounds = Sequence[Sequence[Mapping[str, NDArray[Any]]]]
# A restarted silo refuses with this. Zeros in place of its answer would show the hub the sum of the others.
UNKNOWN_MODEL = "ModelUnknown"


class TreeQuestions:
    """The questions that a silo answers for the step `trees`.

    In each, ``step`` is the index in spec.analysis.steps, and ``model`` is the digest of the trees so far.
    """

    @question
    def trees_census(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        sample = _cached_rows(ctx, step)
        classes = np.zeros(sample.levels[sample.step.target], np.int64)
        for rows, batch in sample.batches([]) if len(classes) else ():
            target = batch[sample.step.target][sample.training[rows]]
            classes += np.bincount(target.astype(np.intp), minlength=len(classes))
        return {
            "silos": sample.rows > 0,
            "rows": sample.rows,
            "training": np.count_nonzero(sample.training),
            "dropped": sample.dropped,
            "offering": sample.offered,
            "classes": classes,
        }

    @question
    def trees_cells(
        self, ctx: QuestionContext, *, step: int, level: int, parents: Mapping[str, Integers]
    ) -> dict[str, Integers]:
        """Counts the training rows in the parts of the cells ``parents``, column after column by name."""
        sample = _cached_rows(ctx, step)
        names = sorted(parents)
        _require_approved({*names} <= {*sample.features, sample.step.target}, "a column does not belong to the step")
        _require_approved(
            all(len(cells) <= 2 * sample.step.bins for cells in parents.values()), "more cells than `bins` needs"
        )
        counts = [np.zeros(len(parts_of(level, parents[name])), np.int64) for name in names]
        for rows, batch in sample.batches(names):
            for name, column_counts in zip(names, counts, strict=True):
                column_counts += counts_in(batch[name][sample.training[rows]], level, parents[name])
        return {"counts": np.concatenate(counts)}

    @question
    def trees_residual(self, ctx: QuestionContext, *, step: int, base: float, scale: float) -> dict[str, int]:
        """Sums the gradients of a regression that predicts ``base``."""
        sample = _cached_rows(ctx, step)
        total = 0
        for rows, batch in sample.batches([]):
            target = batch[sample.step.target][sample.training[rows]]
            gradients, _ = Objective(0, scale).derivatives(np.full((1, len(target)), base), target, output=0)
            total += int(gradients.sum())
        return {"total": total}

    @question
    def trees_begin(self, ctx: QuestionContext, *, step: int, setup: str, rounds: int) -> dict[str, int]:
        """Bins the rows, unless the silo has done so and has no more than ``rounds`` of the model."""
        sample = _cached_rows(ctx, step)
        requested = BoostingSetup.from_json(setup)
        names = tuple(feature.name for feature in requested.features)
        _require_approved(names == sample.features, "the features do not match the step")
        max_bins = min(sample.step.bins, MAX_BINS)
        for feature in requested.features:
            fits = feature.levels in (0, sample.levels[feature.name]) and len(feature.edges or ()) < max_bins
            _require_approved(fits, f"{feature.name} has more bins than the step allows")
        learner = ctx.cache[Trees].get(Learner)
        if learner is None or learner.digests[0] != requested.digest or len(learner.digests) > rounds + 1:
            ctx.cache[Trees][Learner] = Learner(sample, requested)
        return {"silos": 1}

    @question
    def trees_add(self, ctx: QuestionContext, *, step: int, model: str, rounds: Rounds) -> dict[str, int]:
        _add_rounds(ctx, step, model, rounds)
        return {"silos": 1}

    @question
    def trees_scores(self, ctx: QuestionContext, *, step: int, model: str, rounds: Rounds) -> dict[str, Integers]:
        """Returns the scores of ``model`` with ``rounds`` added."""
        return _learner(ctx, step, _add_rounds(ctx, step, model, rounds)).scores()

    @question
    def trees_histograms(
        self, ctx: QuestionContext, *, step: int, model: str, output: int, splits: Integers, nodes: Sequence[int]
    ) -> dict[str, Integers]:
        """Sums gradients, hessians and rows by bin, in the leaves ``nodes`` of the tree that has these ``splits``."""
        depths = [0]  # of each node; a split appends its two children
        for node in splits[:, 0]:
            depths += [depths[node] + 1] * 2
        _require_approved(max(depths) < _cached_rows(ctx, step).step.depth, "the tree is deeper than the step allows")
        return {"sums": _learner(ctx, step, model).histograms(output, splits, nodes)}


def _cached_rows(ctx: QuestionContext, step: int) -> TreeRows:
    """Returns the step's rows. Only those of the latest step are kept in memory."""
    if ctx.cache.get(Trees, {}).get("step") != step:
        TableSettings.model_validate(ctx.table).check_trees()
        ctx.cache.pop(Trees, None)
        ctx.cache[Trees] = {"step": step, TreeRows: TreeRows(ctx, *step_of(ctx, step, Trees))}
    table_of(ctx)  # stops if the file has changed
    sample: TreeRows = ctx.cache[Trees][TreeRows]
    return sample


def _learner(ctx: QuestionContext, step: int, model: str | None = None) -> Learner:
    _cached_rows(ctx, step)
    learner: Learner | None = ctx.cache[Trees].get(Learner)
    if learner is None or model not in (None, learner.digests[-1]):
        raise Refusal(
            UNKNOWN_MODEL,
            text="this silo does not have the earlier trees, for example after a restart; the server sends them",
        )
    return learner


def _add_rounds(ctx: QuestionContext, step: int, model: str, rounds: Rounds) -> str:
    """Adds those boosting rounds after ``model`` that the silo lacks, and returns the digest after the last."""
    learner = _learner(ctx, step)
    max_rounds = _cached_rows(ctx, step).step.trees
    for trees in rounds:
        following = digest_after(model, trees)
        if following not in learner.digests:
            _require_approved(len(learner.digests) <= max_rounds, "more trees than the step allows")
            _learner(ctx, step, model).add(trees)
        model = following
    return model


def _require_approved(holds: bool, fault: str) -> None:
    if not holds:
        raise Refusal("NotApproved", fault)
