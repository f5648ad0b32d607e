"""The server of a job with a program. Start with `server`."""
