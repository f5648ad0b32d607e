"""The reports of runs and comparisons: their pages, charts and figures.

Start with `page`. `forest` draws every forest plot, and `forest_plot` gives it the gains.
"""
