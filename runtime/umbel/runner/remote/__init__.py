"""Silos of `umbel run` on other machines: the side of the run, that of the silo, and the file between them.

Begin at `hosting`.
"""
