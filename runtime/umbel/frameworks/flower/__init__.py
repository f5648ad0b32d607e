"""Runs apps that were written for Flower. Start with `client`."""
