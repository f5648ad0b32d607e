"""The rows and columns that a silo contributes to one step, and which of the rows are held out."""

from collections.abc import Iterator, Sequence

import numpy as np
from numpy.typing import NDArray

from umbel.analytics.rows import select_batches
from umbel.manifest.fields.analysis import Analysis, Trees
from umbel.manifest.thresholds import silo_minimum
from umbel.sdk.questions import QuestionContext
from umbel.tables.store import Batch


class TreeRows:
    """The rows and features that a silo contributes to a `trees` step.

    These are the rows that pass the filter and have a target, or none if there are fewer than `minSiloRows`. A feature
    with fewer values than that counts as missing in all rows. ``offered`` says for each feature whether it has values,
    and ``dropped`` counts the rows without a target.
    """

    def __init__(self, ctx: QuestionContext, analysis: Analysis, step: Trees) -> None:
        self._ctx = ctx
        self._analysis = analysis
        self.step = step
        self.features = analysis.features(step)
        self.levels = {name: len(column.categories) for name, column in analysis.columns.items()}
        rows = 0
        dropped = 0
        hashes = [np.zeros(0, np.uint64)]
        present = np.zeros(len(self.features), np.int64)
        # A row's values decide whether it is held out. Unrelated columns from earlier results may not be known yet.
        hashed = {*self.features, *(name for name in analysis.columns if not analysis.results(name))}
        for batch, without_target in self._with_target(sorted(hashed) if step.early_stopping else self.features):
            rows += len(batch[step.target])
            dropped += without_target
            present += [np.count_nonzero(~np.isnan(batch[name])) for name in self.features]
            hashes += [_hash_rows(batch, ctx.seed)] if step.early_stopping else []
        self.rows, self.dropped = (rows, dropped) if rows >= silo_minimum(ctx) else (0, 0)
        self.offered = present >= silo_minimum(ctx)
        self.training = np.ones(self.rows, np.bool_)
        if step.early_stopping and self.rows:
            self.training = _draw_uniform(np.concatenate(hashes)) >= step.early_stopping.held_out

    def batches(self, names: Sequence[str]) -> Iterator[tuple[slice, Batch]]:
        """Yields the columns ``names`` and the target, each time with their slice of the sample's rows."""
        withheld = {name for name, offered in zip(self.features, self.offered, strict=True) if not offered}
        start = 0
        for batch, _ in self._with_target(names) if self.rows else ():
            count = len(batch[self.step.target])
            yield (
                slice(start, start + count),
                batch | {name: np.full(count, np.nan) for name in withheld if name in batch},
            )
            start += count

    def _with_target(self, names: Sequence[str]) -> Iterator[tuple[Batch, int]]:
        wanted = list(dict.fromkeys([*names, self.step.target]))
        for batch in select_batches(self._ctx, self._analysis, self.step, wanted):
            known = ~np.isnan(batch[self.step.target])
            without_target = len(known) - np.count_nonzero(known)
            yield {name: batch[name][known] if without_target else batch[name] for name in wanted}, int(without_target)


def _mix_bits(bits: NDArray[np.uint64]) -> NDArray[np.uint64]:
    """Applies the finalizer of SplitMix64."""
    bits = (bits ^ (bits >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    bits = (bits ^ (bits >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return bits ^ (bits >> np.uint64(31))


def _hash_rows(batch: Batch, seed: int) -> NDArray[np.uint64]:
    """Returns a hash of each row's values, which depends neither on its silo nor on its position."""
    hashes = np.array([(seed + 1) * 0x9E3779B97F4A7C15 % 2**64], np.uint64)
    for name in sorted(batch):
        # NaN has many bit patterns and 0 has two, so each becomes one first.
        hashes = _mix_bits(hashes + np.where(np.isnan(batch[name]), np.inf, batch[name] + 0.0).view(np.uint64))
    return hashes


def _draw_uniform(hashes: NDArray[np.uint64]) -> NDArray[np.float64]:
    """Returns a number from 0 to 1 for each row. Equal rows are numbered first: with few distinct rows, holding out all
    copies of one would remove a whole combination of features and target from the training."""
    order = np.argsort(hashes)
    ordered = hashes[order]
    copy = np.arange(len(hashes)) - np.searchsorted(ordered, ordered)
    draws = np.empty(len(hashes))
    draws[order] = _mix_bits(ordered + copy.astype(np.uint64)) / 2.0**64
    return draws
