"""Clients and pooled metrics for Keras. Using this module imports keras."""

from umbel.frameworks.keras.adapter import federate, load
from umbel.frameworks.keras.compute_metrics import ComputeMetrics

__all__ = ["ComputeMetrics", "federate", "load"]
