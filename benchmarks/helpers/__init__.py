"""Shared benchmark code. `processes` and `parties` start and sample a job, and the other files are workloads."""
