"""Implements `umbel run`: the run directory, certificates, processes and console output.

Start with `local`. `trial` and `alone` run one silo's code by itself, and `simulated` runs simulations.
"""
