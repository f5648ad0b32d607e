"""Draws Poisson batches of the units that differential privacy protects, each an example or all those of a person."""

import contextlib
import math
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils import data
from torch.utils._pytree import tree_flatten, tree_map, tree_unflatten

from umbel.frameworks.common.by_example.persons import Persons, group_rows_by_unit
from umbel.frameworks.torch.dp_sgd.batches import LOADER_OPTIONS, indices_of
from umbel.frameworks.torch.dp_sgd.random_source import RandomSource


@dataclass(frozen=True, slots=True)
class ExampleStack:
    """Examples of the same shapes and dtypes, stacked for vmap. Each is a batch of one row.

    Five images of 28 × 28 have the shape (5, 1, 28, 28) in ``batches``. ``indices`` are their positions in the
    microbatch. If ``stacked`` is False, ``batches`` is the batch of a single example that vmap cannot take.
    """

    indices: list[int]
    batches: Any
    stacked: bool = True

    def single(self, row: int) -> Any:
        return tree_map(lambda tensor: tensor[row], self.batches) if self.stacked else self.batches


@dataclass(frozen=True, slots=True)
class UnitGroup:
    """A microbatch of whole privacy units.

    Attributes:
        sizes: Each unit's example count. A unit's examples are consecutive.
    """

    sizes: list[int]
    stacks: list[ExampleStack]


class UnitBatches:
    """A loader of Poisson batches, which samples each unit independently for each batch.

    A batch is an iterator of microbatches, and has to be read to its end.

    Args:
        microbatch_size: Given the first unit, returns the maximum units per microbatch, which limits a step's memory.

    Attributes:
        rate: The probability that a unit is in a batch.
    """

    sampler = "Poisson"  # a round need not resume where the previous one stopped

    def __init__(
        self,
        loader: Any,
        persons: Persons | None,
        random_source: RandomSource,
        microbatch_size: Callable[[UnitGroup], int],
    ) -> None:
        indices = indices_of(loader)
        self._loader = loader
        self._random_source = random_source
        self._microbatch_size = microbatch_size
        self._units = group_rows_by_unit(loader.dataset, indices, persons)
        self.expected_size: int = min(loader.batch_sampler.batch_size, len(self._units))
        self.rate = self.expected_size / len(self._units)
        self._length = len(loader) if persons is None else math.ceil(len(self._units) / self.expected_size)

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[Iterator[UnitGroup]]:
        self._random_source.seed_user_code(self._loader)
        # The DataLoader yields one flat stream of microbatches, and prefetches. These counts cut it into batches again.
        microbatch_counts: deque[int] = deque()
        sampler = self._sample_microbatches(microbatch_counts, self._microbatch_size(self.first()))
        options = {name: getattr(self._loader, name) for name in LOADER_OPTIONS} | {"collate_fn": _identity}
        microbatches = iter(data.DataLoader(self._make_dataset(), batch_size=None, sampler=sampler, **options))
        for first in microbatches:
            yield chain([first], islice(microbatches, microbatch_counts.popleft() - 1))

    def _sample_microbatches(self, microbatch_counts: deque[int], size: int) -> Iterator[list[int]]:
        for _ in range(len(self)):
            sampled = np.flatnonzero(self._random_source.uniform(len(self._units)) < self.rate).tolist()
            starts = range(0, max(1, len(sampled)), size)  # an empty batch has one empty microbatch
            microbatch_counts.append(len(starts))
            yield from (sampled[start : start + size] for start in starts)

    def first(self) -> UnitGroup:
        """Returns the first unit, for a trial whose result is not used."""
        return self._make_dataset()[[0]]

    def _make_dataset(self) -> _MicrobatchDataset:
        return _MicrobatchDataset(self._loader.dataset, self._units, self._loader.collate_fn)


@dataclass(frozen=True)
class _MicrobatchDataset:
    """A dataset whose keys are lists of units. A loader's workers can read it."""

    dataset: Any
    units: Sequence[Sequence[Any]]
    collate: Callable[[list[Any]], Any]

    def __getitem__(self, chosen: list[int]) -> UnitGroup:
        rows = [self.units[unit] for unit in chosen]
        items = [self.dataset[index] for indices in rows for index in indices]
        return UnitGroup([len(indices) for indices in rows], _stack_examples(items, self.collate))


def _identity(microbatch: UnitGroup) -> UnitGroup:
    return microbatch


def _stack_examples(items: list[Any], collate: Callable[[list[Any]], Any]) -> list[ExampleStack]:
    """Collates each example into a batch of one, and stacks batches of the same shape for vmap.

    A script's ``collate_fn`` gets one example at a time, so that not even its padding depends on the others.
    """
    if items and collate is data.default_collate:  # which only stacks, and is much faster for all at once
        with contextlib.suppress(RuntimeError):  # the examples differ in shape
            leaves, structure = tree_flatten(collate(items))
            if all(isinstance(leaf, Tensor) for leaf in leaves):
                batches_of_one = tree_unflatten([leaf[:, None] for leaf in leaves], structure)
                return [ExampleStack(list(range(len(items))), batches_of_one)]
    stacks = []
    by_signature = dict[Any, list[tuple[int, Any]]]()
    for index, batch in enumerate(collate([item]) for item in items):
        leaves, structure = tree_flatten(batch)
        # vmap takes only dense tensors: no texts, graphs or sparse tensors.
        if all(type(leaf) is Tensor and leaf.layout == torch.strided for leaf in leaves):
            signature = (str(structure), *((leaf.shape, leaf.dtype, leaf.device) for leaf in leaves))
            by_signature.setdefault(signature, []).append((index, batch))
        else:
            stacks.append(ExampleStack([index], batch, stacked=False))
    for examples in by_signature.values():
        indices, batches = zip(*examples, strict=True)
        stacks.append(ExampleStack(list(indices), tree_map(lambda *tensors: torch.stack(tensors), *batches)))
    return stacks
