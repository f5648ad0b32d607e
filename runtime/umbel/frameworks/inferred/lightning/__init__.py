"""The state of a Lightning script that a new `Trainer` would lack. Start with `epochs`."""
