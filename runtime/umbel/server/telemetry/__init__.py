"""What the server publishes: status, metrics, logs and traces. Begin at `publication`."""
