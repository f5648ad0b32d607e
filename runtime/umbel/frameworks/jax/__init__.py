"""Support for JAX. Begin at `adapter`."""
