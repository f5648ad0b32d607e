"""Support for JAX. Start with `adapter`."""
