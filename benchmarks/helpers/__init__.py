"""Shared benchmark code. `processes` and `parties` run a job, `aims` judges figures, and the rest are workloads."""
