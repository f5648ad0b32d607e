"""Support for the `Trainer` of Hugging Face. Begin at `adapter`."""
