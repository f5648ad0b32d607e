"""The ways to split a dataset.

Random numbers come from NumPy's RandomState, which gives the same ones in every version of NumPy.
`numpy.random.Generator` does not promise that, and clients with different versions would get overlapping parts.
"""

from collections.abc import Sized

import numpy as np
from numpy.random import RandomState
from numpy.typing import ArrayLike, NDArray

from umbel.partition.inputs import PartitionError, Whole, concentration, enough, length, numbered, whole
from umbel.partition.parts import Partition

DRAWS = 100  # how often proportions are drawn at most to give each part its minimum


def iid(data: Sized, parts: int, *, seed: int = 0) -> Partition:
    """Splits the rows at random into parts whose sizes differ by one row at most.

    Args:
        data: The dataset. Only its length is used.
        parts: The number of parts.
        seed: The seed of the random choices.

    Example:
        >>> umbel.partition.iid(range(100), parts=4, seed=1).sizes.tolist()
        [25, 25, 25, 25]
    """
    rows = length(data)
    parts = whole("parts", parts, least=1)
    draw = _seeded_generator(seed)
    enough(rows, parts, each=1, remedy="use fewer parts")
    return Partition(_shuffled(rows, draw), _even_sizes(rows, parts))


def quantity_skew(data: Sized, parts: int, *, alpha: float, minimum: int = 1, seed: int = 0) -> Partition:
    """Splits the rows at random into parts of unequal sizes, in proportions drawn from Dirichlet(alpha).

    Args:
        data: The dataset. Only its length is used.
        parts: The number of parts.
        alpha: How alike the sizes are. The smaller it is, the more they differ.
        minimum: The number of rows that each part gets before the others are shared out.
        seed: The seed of the random choices.

    Example:
        >>> umbel.partition.quantity_skew(range(100), parts=4, alpha=0.5, minimum=5, seed=1).sizes.tolist()
        [63, 8, 24, 5]
    """
    rows = length(data)
    parts = whole("parts", parts, least=1)
    draw = _seeded_generator(seed)
    alpha = concentration(alpha)
    minimum = whole("minimum", minimum, least=0)
    enough(rows, parts, minimum, "use fewer parts or a smaller minimum")
    (more,) = _dirichlet_sizes(np.array([rows - parts * minimum]), parts, alpha, draw)
    return Partition(_shuffled(rows, draw), minimum + more)


def dirichlet(labels: ArrayLike, parts: int, *, alpha: float, minimum: int = 1, seed: int = 0) -> Partition:
    """Splits the rows of each label in proportions drawn from Dirichlet(alpha) (Yurochkin et al. 2019, arXiv
    1905.12022).

    Args:
        labels: The label of each row.
        parts: The number of parts.
        alpha: How alike the parts are. If it is small, each part has few labels, and the sizes are unequal.
        minimum: The minimum number of rows in a part. The proportions are drawn again until each part has as many.
        seed: The seed of the random choices.

    Example:
        >>> labels = np.repeat([0, 1, 2], 100)
        >>> partition = umbel.partition.dirichlet(labels, parts=3, alpha=0.3, seed=1)
        >>> [np.bincount(labels[rows], minlength=3).tolist() for rows in partition]
        [[0, 32, 72], [43, 1, 0], [57, 67, 28]]
    """
    numbers, _ = numbered("labels", labels)
    parts = whole("parts", parts, least=1)
    draw = _seeded_generator(seed)
    alpha = concentration(alpha)
    minimum = whole("minimum", minimum, least=0)
    enough(len(numbers), parts, minimum, "use fewer parts or a smaller minimum")
    available = np.bincount(numbers)
    for _ in range(DRAWS):
        counts = _dirichlet_sizes(available, parts, alpha, draw)
        small = int((counts.sum(axis=0) < minimum).sum())
        if not small:
            break
    else:
        raise PartitionError(
            f"after {DRAWS} draws with alpha={alpha:g}, {small:,} of {parts:,} parts still have fewer rows than "
            f"minimum={minimum}; use fewer parts, a larger alpha or a smaller minimum (minimum=0 allows empty parts)"
        )
    owners = np.tile(np.arange(parts), len(available)).repeat(counts.ravel())
    return _deal_by_label(numbers, owners, parts, draw)


def shards(labels: ArrayLike, parts: int, *, per_part: int = 2, seed: int = 0) -> Partition:
    """Sorts the rows by label, cuts them into equal shards, and gives each part some of the shards at random.

    So each part has few labels, but the sizes are equal (McMahan et al. 2017, arXiv 1602.05629).

    Args:
        labels: The label of each row.
        parts: The number of parts.
        per_part: The number of shards in each part.
        seed: The seed of the random choices.

    Example:
        >>> labels = np.repeat(range(10), 60)
        >>> partition = umbel.partition.shards(labels, parts=5, per_part=2)
        >>> [len(set(labels[rows])) for rows in partition]
        [2, 2, 2, 2, 2]
    """
    numbers, _ = numbered("labels", labels)
    parts = whole("parts", parts, least=1)
    per_part = whole("per_part", per_part, least=1)
    draw = _seeded_generator(seed)
    enough(len(numbers), parts, per_part, "use fewer parts or a smaller per_part")
    count = parts * per_part
    owners = (_shuffled(count, draw) % parts).repeat(_even_sizes(len(numbers), count))
    return _deal_by_label(numbers, owners, parts, draw)


def natural_key(keys: ArrayLike, parts: int | None = None) -> Partition:
    """Makes a part of all rows that have the same key, such as a writer or a hospital.

    The parts are in the order of the sorted keys, and their rows stay in order.

    Args:
        keys: The key of each row.
        parts: The number of parts. If there are more keys than that, the parts get whole keys in turn. By default, each
            key is a part.

    Example:
        >>> [rows.tolist() for rows in umbel.partition.natural_key(["south", "north", "south", "west"])]
        [[1], [0, 2], [3]]
    """
    numbers, distinct = numbered("keys", keys)
    count = len(distinct) if parts is None else whole("parts", parts, least=1)
    if count > len(distinct):
        raise PartitionError(f"parts must be at most {len(distinct):,}, the number of different keys, not {count:,}")
    owners = numbers % count
    return Partition(_stable_argsort(owners), np.bincount(owners))


def _seeded_generator(seed: int) -> RandomState:
    return RandomState(whole("seed", seed, least=0, most=2**32 - 1))


def _shuffled(count: int, draw: RandomState) -> Whole:
    numbers = np.arange(count, dtype=np.int64)
    draw.shuffle(numbers)
    return numbers


def _even_sizes(rows: int, parts: int) -> Whole:
    """Returns the sizes of ``parts`` parts that are as equal as possible."""
    return np.diff(np.arange(parts + 1, dtype=np.int64) * rows // parts)


def _deal_by_label(labels: Whole, owners: Whole, parts: int, draw: RandomState) -> Partition:
    """Sorts the rows by label, and gives each to the part at its place in ``owners``.

    The rows of one label come in random order, and so do those of a part: any piece of it has all of its labels.
    """
    rows = _argsort_random_ties(labels, draw)[_argsort_random_ties(owners, draw)]
    return Partition(rows, np.bincount(owners, minlength=parts))


def _argsort_random_ties(numbers: Whole, draw: RandomState) -> Whole:
    """Returns the places of the smallest number, then those of the next one, and so on, each at random."""
    order = _shuffled(len(numbers), draw)
    return order[_stable_argsort(numbers[order])]


def _stable_argsort(numbers: Whole) -> Whole:
    """Returns the order that sorts the numbers. NumPy needs a seventh of the time if they have at most two bytes."""
    return np.argsort(numbers.astype(np.min_scalar_type(numbers.max())), kind="stable")


def _dirichlet_sizes(rows: Whole, parts: int, alpha: float, draw: RandomState) -> Whole:
    """Divides each of the numbers ``rows`` in proportions drawn from Dirichlet(alpha): an array (number, part).

    The cuts are rounded to the nearest row. Rounding them down would let the last bit of a sum that is almost 1 decide
    about a row, and processors differ in that bit.
    """
    ends = np.cumsum(_draw_gamma(alpha, (len(rows), parts), draw), axis=1)
    cuts = np.rint(ends / ends[:, -1:] * rows[:, None]).astype(np.int64)
    return np.diff(cuts, axis=1, prepend=0)


def _draw_gamma(alpha: float, shape: tuple[int, int], draw: RandomState) -> NDArray[np.float64]:
    """Draws from Gamma(alpha), up to a factor for each line.

    For a small alpha most values are too small for a float, so their logarithms are drawn: if G is from Gamma(α + 1)
    and U uniform, then G·U^(1/α) is from Gamma(α).
    """
    logarithms = np.log(draw.standard_gamma(alpha + 1, shape)) + np.log(1 - draw.random_sample(shape)) / alpha
    values: NDArray[np.float64] = np.exp(logarithms - logarithms.max(axis=1, keepdims=True))
    return values
