"""``umbel.keras``: a client from a training script's own functions. Imports keras."""

from __future__ import annotations

from umbel.sdk.adapters.keras import federate, load

__all__ = ["federate", "load"]
