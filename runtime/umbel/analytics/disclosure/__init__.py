"""Finds out whether results would reveal a few rows, however their columns are coded."""
