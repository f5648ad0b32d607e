"""Clients for scikit-learn. Using this module imports sklearn."""

from __future__ import annotations

from umbel.sdk.adapters.sklearn import federate, load

__all__ = ["federate", "load"]
