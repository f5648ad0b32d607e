"""Stores a client's state between rounds, and the final model. Start with `client_files`."""
