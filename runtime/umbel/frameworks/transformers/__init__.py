"""Support for the `Trainer` of Hugging Face. Start with `adapter`."""
