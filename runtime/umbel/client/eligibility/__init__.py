"""Decides when a silo can take part: its own rules, measurements of the machine, and the decision. The server only
learns that a task was declined.

Begin at `guard`.
"""
