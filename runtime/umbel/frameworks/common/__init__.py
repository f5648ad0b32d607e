"""Code shared by all framework adapters. Start with `adapter`."""
