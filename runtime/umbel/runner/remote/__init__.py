"""Lets silos on other machines join `umbel run`: the host side, the silo side, and the file that connects them.

Start with `hosting`.
"""
