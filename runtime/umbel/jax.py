"""``umbel.jax``: a client from a training script's own functions. Imports jax."""

from __future__ import annotations

from umbel.sdk.adapters.jax import federate, load

__all__ = ["federate", "load"]
