"""Clients for apps that were written for Flower."""

from __future__ import annotations

from umbel.flower.client import federate
from umbel.flower.library import FlowerError

__all__ = ["FlowerError", "federate"]
