"""What the adapters of all frameworks share. Begin at `adapter`."""
