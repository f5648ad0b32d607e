"""What a client keeps on disk: its state between rounds, and the final model. Begin at `client_files`."""
