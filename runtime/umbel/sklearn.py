"""``umbel.sklearn``: a client from a training script's own functions. Imports sklearn."""

from __future__ import annotations

from umbel.sdk.adapters.sklearn import federate, load

__all__ = ["federate", "load"]
