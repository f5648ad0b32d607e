"""Clients for scripts that train with Hugging Face's ``Trainer``. Using this module imports torch."""

from __future__ import annotations

from umbel.sdk.adapters.torch_api import load
from umbel.sdk.adapters.transformers import federate

__all__ = ["federate", "load"]
