"""Support for the `Trainer` of Hugging Face."""
