"""Clients for Keras. Using this module imports keras."""

from __future__ import annotations

from umbel.frameworks.keras.adapter import federate, load

__all__ = ["federate", "load"]
