"""The cache that holds the state of one job between two reconciles. Begin at `job_cache`."""
