"""Clients for scikit-learn. Using this module imports sklearn."""

from umbel.frameworks.sklearn.adapter import federate, load

__all__ = ["federate", "load"]
