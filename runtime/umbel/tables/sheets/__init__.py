"""Loads one sheet of a workbook, in memory that grows with its filled cells and not with its extent.

Begin at `sheet`.
"""
