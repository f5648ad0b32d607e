"""Checks that a model's terms do not single out a small group of rows, for both exact and rounded results.

Start with `model_check`.
"""
