"""The virtual clients: their names, their devices and traces of real devices. Begin at `members`."""
