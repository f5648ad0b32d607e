"""The API for user code: the client interface and its context. Start with `api`."""
