"""Clients for JAX, including Flax and Equinox. Using this module imports jax."""

from umbel.frameworks.jax.adapter import federate, load

__all__ = ["federate", "load"]
