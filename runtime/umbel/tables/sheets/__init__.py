"""Loads one sheet of a workbook, using memory in proportion to its nonempty cells rather than its dimensions.

Start with `sheet`.
"""
