"""Clients for scripts that train with Lightning's ``Trainer``. Using this module imports torch."""

from __future__ import annotations

from umbel.sdk.adapters.lightning import federate
from umbel.sdk.adapters.torch_api import load

__all__ = ["federate", "load"]
