"""``umbel model``: manages job results on the volumes at the hub. Start with `model`."""
