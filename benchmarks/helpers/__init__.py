"""What the benchmarks share. `processes` and `parties` start and sample a job, and the other files are workloads."""
