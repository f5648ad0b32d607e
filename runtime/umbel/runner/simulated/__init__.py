"""Runs simulations and comparisons of them, in the directory of a run. Start with `simulation`."""
