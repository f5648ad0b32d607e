"""Builds the objects of one FederatedJob from its manifest, without IO. Start with `server`."""
