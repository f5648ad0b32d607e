"""Clients for PyTorch. Using this module imports torch."""

from __future__ import annotations

from umbel.sdk.adapters.torch_api import federate, load
from umbel.sdk.adapters.torch_dp.client import federate_loss
from umbel.sdk.adapters.torch_many import federate_many

__all__ = ["federate", "federate_loss", "federate_many", "load"]
