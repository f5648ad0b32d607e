"""Evaluation under differential privacy: every adapter calls `evaluate` on one example at a time.

Begin at `counting`.
"""
