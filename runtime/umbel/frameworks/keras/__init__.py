"""Support for Keras 3. Begin at `adapter`."""
