"""Support for Keras 3. Start with `adapter`."""
