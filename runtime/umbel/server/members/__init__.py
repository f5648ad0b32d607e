"""Tracks the members' sessions, and which members the server waits for or turns away. Start with `sessions`."""
