"""The cache that holds the state of one job between two reconciles. Start with `job_cache`."""
