"""Clients for Keras. Using this module imports keras."""

from __future__ import annotations

from umbel.sdk.adapters.keras import federate, load

__all__ = ["federate", "load"]
