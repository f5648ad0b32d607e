"""``umbel model``: what jobs have left on their volumes at the hub. Begin at `model`."""
