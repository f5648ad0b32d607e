"""The server of a job with a program. Begin at `server`."""
