"""What a user's code imports: the client's interface and its context. Begin at `api`."""
