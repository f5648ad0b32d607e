"""Starts child processes, talks to them, and sees to it that none is left behind. Begin at `child`."""
