"""``umbel.transformers``: a client from a script that trains with the `Trainer` of transformers. Imports torch."""

from __future__ import annotations

from umbel.sdk.adapters.torch_loading import load
from umbel.sdk.adapters.transformers import federate

__all__ = ["federate", "load"]
