"""Functions that split one dataset into parts, one for each client of an experiment.

Each client computes the whole partition and takes its own part. This works because the same arguments give the same
rows in every process and on every machine. The module imports nothing but NumPy.
"""

# The docstring above is a part of the manual. To change this package, start with `partitioners`.

from umbel.partition.inputs import PartitionError
from umbel.partition.partitioners import dirichlet, iid, natural_key, quantity_skew, shards
from umbel.partition.parts import Partition

__all__ = ["Partition", "PartitionError", "dirichlet", "iid", "natural_key", "quantity_skew", "shards"]
