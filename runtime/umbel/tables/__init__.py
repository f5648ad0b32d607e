"""Reads a silo's table as its declared columns, so that differing exports give the same values in every silo.

Analyses use `table.Table`, and clients use `dataframe.read_table`. `settings` needs no extra. Start with `table`.
"""
