"""The state of a Hugging Face script that a new `Trainer` would lack. Begin at `trainer_callbacks`."""
