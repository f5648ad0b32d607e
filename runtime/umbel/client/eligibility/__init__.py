"""Decides whether a silo can take part now, from its eligibility rules and the machine's state.

The server learns only that a task was declined.

Start with `guard`.
"""
