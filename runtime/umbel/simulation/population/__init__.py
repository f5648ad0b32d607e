"""The virtual clients: their names, their examples and their devices. Start with `members`."""
