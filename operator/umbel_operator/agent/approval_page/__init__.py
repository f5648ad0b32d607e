"""The summary of a job for the data's owner: what it reads, what leaves the silo, and what protects it.

Begin at `overview`.
"""
