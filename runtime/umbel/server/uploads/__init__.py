"""Buffers incoming updates, and decides which upload gets memory. Start with `incoming`."""
