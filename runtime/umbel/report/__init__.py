"""The reports of runs and comparisons: their pages, charts and figures.

Start with `page`. `forest_plot` draws the gain.
"""
