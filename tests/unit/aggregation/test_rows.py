"""Many small updates at once give the same bytes as one after the other."""

import numpy as np
import pytest

from umbel.aggregation.checks import NOT_FINITE, OUT_OF_RANGE, examine, examine_rows
from umbel.aggregation.strategy import RoundStart, UpdateFacts
from umbel.core.global_model import GlobalModel
from umbel.tensors.layout import Layout

from ..rounds.play import job

TRAINED = [("weight", "float32", (7, 3), False), ("scale", "float64", (5,), False)]
MIXED = [*TRAINED, ("mean", "float32", (4,), True), ("count", "int64", (), True)]


def rows(layout: Layout, count: int) -> np.ndarray:
    """Returns distinct updates, in rows with a stride of whole words as in the simulator."""
    updates = np.zeros((count, (layout.nbytes + 7) // 8), dtype=np.uint64).view(np.uint8)[:, : layout.nbytes]
    draw = np.random.default_rng(3).normal
    for region in layout.regions:
        fraction = 0.123 if region.dtype.startswith("float") else 0.0
        region.of_rows(updates)[...] = np.rint(draw(0, 9, (count, region.count))) + fraction
    return updates


@pytest.mark.parametrize("tensors", [TRAINED, MIXED], ids=["trained", "mixed"])
def test_rows_give_the_same_sum_as_single_updates(tensors: list) -> None:
    layout = Layout.build(tensors)
    updates = rows(layout, 40)
    facts = [UpdateFacts(examples, steps_done=5, steps_planned=5, norm=1.0, scalars={}) for examples in range(1, 41)]
    rescales = [1.0 + number % 3 for number in range(40)]
    models = []
    for split in (None, 40, 7):
        summed = GlobalModel(job(rounds={"partialUpdates": "Rescale"}), layout, layout.empty()).aggregation
        summed.open(RoundStart(round=1, members=40, examples=sum(it.examples for it in facts), planned_steps=5.0))
        if split is None:
            for update, fact, rescale in zip(updates.copy(), facts, rescales, strict=True):
                summed.fold(update, summed.admit(fact, rescale))
        else:
            for start in range(0, 40, split):
                part = slice(start, start + split)
                summed.fold_rows(updates[part], [*map(summed.admit, facts[part], rescales[part], strict=True)])
        models.append(layout.empty())
        assert summed.finish(layout.empty(), models[-1]).members == 40
    assert models[0].any()
    assert models[0].tobytes() == models[1].tobytes() == models[2].tobytes()


@pytest.mark.parametrize("tensors", [TRAINED, MIXED], ids=["trained", "mixed"])
def test_rows_are_checked_like_single_updates(tensors: list) -> None:
    layout = Layout.build(tensors)
    updates = rows(layout, 5)
    region = next(r for r in layout.regions if r.trained)
    region.of_rows(updates)[1, 2] = np.nan
    region.of_rows(updates)[3, 0] = 5000.0
    found = examine_rows(updates, layout, 1024.0)
    assert [it.fault for it in found] == [None, NOT_FINITE, None, OUT_OF_RANGE, None]
    assert [it.norm for it in found] == pytest.approx([examine(row, layout, 1024.0).norm for row in updates])
