"""Checks an agent, keeps it running, and removes it. Begin at `check`."""
