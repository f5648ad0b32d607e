"""The hottest loops of a large model, each fused into one pass and compiled by Numba. Begin with `loops`.

The NumPy code of their callers is the definition, and every loop gives the same bits. So a party may use the loops or
not, and may begin to in the middle of an update. `loops` has the functions to call, `kernels` their code for Numba, and
`compiler` compiles that in the background. Only `kernels` imports Numba, which is the extra ``fast``.
"""
