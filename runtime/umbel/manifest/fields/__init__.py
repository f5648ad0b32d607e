"""The pydantic models of a manifest's fields, and the types that they share. Start with `job`."""
