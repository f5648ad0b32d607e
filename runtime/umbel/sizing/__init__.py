"""Estimates the memory and disk space that a training job needs, from its settings and the model's layout.

A job that does not fit would otherwise end late and without a useful message: the kernel kills its server in the first
round, or a silo's volume is full after the last one. The server, the client, `umbel build`, `--dry-run` and the manual
all take their numbers from here. `benchmarks/needs.py` compares them with measured peaks.

Start with `job`.
"""
