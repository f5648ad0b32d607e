"""The hottest loops of a large model, each fused into one pass and compiled by Numba. Start with `loops`.

Each loop is bit-identical to the NumPy reference implementation in its caller. The loops are therefore optional, and a
process can switch to them in the middle of an update. `loops` has the functions to call, `kernels` the Numba kernels,
and `compiler` compiles them in the background. Only `kernels` imports Numba, which is the extra ``fast``.
"""
