"""Support for Lightning."""
