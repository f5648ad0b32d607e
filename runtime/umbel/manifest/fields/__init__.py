"""The pydantic models of a manifest's fields, and the types that they share. Begin at `job`."""
