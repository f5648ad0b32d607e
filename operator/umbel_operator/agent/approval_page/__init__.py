"""The summary of a job for the data owner: what it reads, what leaves the silo, and what protects it.

Start with `overview`.
"""
