"""Runs apps that were written for Flower."""
