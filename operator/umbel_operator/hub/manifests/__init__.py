"""Builds the objects of one FederatedJob from its manifest. Pure. Begin at `server`."""
