"""The step `describe`: counts, moments, percentiles, histograms, cross tables and correlations.

Begin at `questions`.
"""
