"""Clients for scripts that train with Hugging Face's ``Trainer``. Using this module imports torch."""

from umbel.frameworks.torch.api import load
from umbel.frameworks.transformers.adapter import federate

__all__ = ["federate", "load"]
