"""The registered silos, and which of them take part in a job. Begin at `participants`."""
