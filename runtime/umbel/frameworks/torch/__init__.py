"""Support for PyTorch, which the Lightning and transformers adapters build on. Start with `adapter`."""
