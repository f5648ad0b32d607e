"""Runs apps that were written for Flower. Begin at `client`."""
