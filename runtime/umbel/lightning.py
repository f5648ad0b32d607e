"""Clients for scripts that train with Lightning's ``Trainer``. Using this module imports torch."""

from umbel.frameworks.lightning.adapter import federate
from umbel.frameworks.torch.api import load

__all__ = ["federate", "load"]
