"""``umbel agent``: the commands of a silo's administrator. Begin at `agent`."""
