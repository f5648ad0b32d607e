"""``umbel.lightning``: a client from a script that trains with the `Trainer` of lightning. Imports torch."""

from __future__ import annotations

from umbel.sdk.adapters.lightning import federate
from umbel.sdk.adapters.torch_loading import load

__all__ = ["federate", "load"]
