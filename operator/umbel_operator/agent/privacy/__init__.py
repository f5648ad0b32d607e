"""What a silo enforces of a job's privacy: the terms, the keys of its peers, and the budgets of its datasets.

Begin at `granting`.
"""
