"""Decides what a job needs next, and what its status says. It does no IO. Begin at `reconcile`."""
