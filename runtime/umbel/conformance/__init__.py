"""Plays the server against one client, and finds out whether it follows the protocol. Begin at `runner`."""
