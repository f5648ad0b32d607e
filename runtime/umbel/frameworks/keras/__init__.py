"""Support for Keras 3."""
