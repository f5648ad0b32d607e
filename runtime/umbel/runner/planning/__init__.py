"""Checks and resource estimates before a run starts. Start with `estimate`."""
