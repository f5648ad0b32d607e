"""The summary of a job for those who sign: what it reads, what leaves the silo, and what protects it."""
