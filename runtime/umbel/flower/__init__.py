"""Clients for apps that were written for Flower."""

from umbel.frameworks.flower.client import federate
from umbel.frameworks.flower.library import FlowerError

__all__ = ["FlowerError", "federate"]
