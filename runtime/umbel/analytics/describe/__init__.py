"""The `describe` step: counts, moments, percentiles, histograms, cross tables and correlations.

Start with `questions`.
"""
