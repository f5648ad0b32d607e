"""Support for Lightning. Start with `adapter`."""
