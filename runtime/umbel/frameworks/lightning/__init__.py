"""Support for Lightning. Begin at `adapter`."""
