"""What the server tells the silos of a model: its setup, and its trees."""

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

Integers = NDArray[np.int64]
MAX_BINS = 255  # with the bin for missing values they fit into a byte


@dataclass(frozen=True)
class Feature:
    """The bins of one feature.

    A numeric column has ``edges``, and a value below the first edge is in bin 0. A column with ``levels`` has a bin for
    each level. A feature with neither is not used.
    """

    name: str
    edges: Sequence[float] | None = None
    levels: int = 0

    @property
    def bins(self) -> int:
        return self.levels if self.edges is None else len(self.edges) + 1

    def binned(self, values: NDArray[np.float64]) -> NDArray[np.uint8]:
        """Returns each value's bin index.

        A missing value gets the bin after the last. Numbers are compared in float32, as xgboost does.
        """
        if self.edges is None:
            bins = values if self.levels else np.zeros(len(values))
        else:
            bins = np.searchsorted(np.array(self.edges, np.float32), to_float32(values), side="right").astype(
                np.float64
            )
        return np.where(np.isnan(values), self.bins, bins).astype(np.uint8)

    def goes_left(self, split_bin: int, missing_left: bool) -> NDArray[np.bool_]:
        """Returns the side of each bin. A split takes the bins up to ``split_bin`` left, or that one level right."""
        bins = np.arange(self.bins + 1)
        left = bins != split_bin if self.levels else bins <= split_bin
        left[-1] = missing_left
        return left


@dataclass(frozen=True)
class BoostingSetup:
    """What is fixed before the first tree is grown.

    Attributes:
        base: The margin before the first tree.
        scale: A power of two above the range of a regression target.
    """

    features: Sequence[Feature]
    base: float = 0.0
    scale: float = 1.0

    @classmethod
    def from_json(cls, text: str) -> BoostingSetup:
        fields = json.loads(text)
        return cls([Feature(**feature) for feature in fields["features"]], fields["base"], fields["scale"])

    @property
    def json(self) -> str:
        return json.dumps(
            {"features": [vars(feature) for feature in self.features], "base": self.base, "scale": self.scale}
        )

    @property
    def digest(self) -> str:
        return hashlib.sha256(self.json.encode()).hexdigest()

    @property
    def starts(self) -> Integers:
        """Where each feature begins in a histogram, and where the last ends."""
        return np.cumsum([0, *(feature.bins + 1 for feature in self.features)])


@dataclass(frozen=True)
class Tree:
    """One decision tree. Its gains and covers are never sent to the silos.

    Attributes:
        splits: One row per split: the node, the feature, the bin, and whether missing values go left. The root is node
            0, and split i creates the nodes 2i + 1 and 2i + 2.
        values: One value per node.
    """

    splits: Integers
    values: NDArray[np.float32]
    gains: NDArray[np.float64]
    covers: NDArray[np.float64]

    @property
    def for_silos(self) -> dict[str, NDArray[Any]]:
        return {"splits": self.splits, "values": self.values}


def digest_after(digest: str, trees: Sequence[Mapping[str, NDArray[Any]]]) -> str:
    """Returns the digest of a model after one more boosting round, whose trees are given as `Tree.for_silos`."""
    parts = [tree["splits"].astype("<i8").tobytes() + tree["values"].astype("<f4").tobytes() for tree in trees]
    return hashlib.sha256(digest.encode() + b"".join(parts)).hexdigest()


def to_float32(values: NDArray[np.float64]) -> NDArray[np.float32]:
    """Returns float32 values, of which none is infinite or a negative zero."""
    largest = float(np.nextafter(np.finfo(np.float32).max, np.float32(0)))
    return np.clip(values, -largest, largest).astype(np.float32) + np.float32(0)
