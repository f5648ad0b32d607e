"""The state of a Hugging Face script that a new `Trainer` would lack. Start with `trainer_callbacks`."""
