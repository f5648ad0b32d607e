"""The sizes of the format of `umbel.tensors.int4`, which the loops and their kernels share."""

BLOCK = 1024  # values
GROUP = 64  # values with one scale
SCALES_BYTES = 2 * BLOCK // GROUP
BLOCK_BYTES = SCALES_BYTES + BLOCK // 2
SHORTEST_BLOCK = 8  # values; fewer at the end belong to the block before
LARGEST_USUAL = 2.0**120  # sums and differences of a few such values are still finite
