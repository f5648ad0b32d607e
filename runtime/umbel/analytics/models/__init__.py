"""Regressions and survival analyses, which the server fits from sums over the silos.

Start with `glm` or `survival`, the server's side of these two steps. `glm_questions` and `survival_questions` have the
silo's side, and `newton` has the solver.
"""
