"""What is checked and estimated before a run starts. Begin at `estimate`."""
