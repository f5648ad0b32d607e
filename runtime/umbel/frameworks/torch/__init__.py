"""Support for PyTorch, on which that for Lightning and transformers builds. Begin at `adapter`."""
