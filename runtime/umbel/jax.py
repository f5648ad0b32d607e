"""Clients for JAX, including Flax and Equinox. Using this module imports jax."""

from __future__ import annotations

from umbel.sdk.adapters.jax import federate, load

__all__ = ["federate", "load"]
