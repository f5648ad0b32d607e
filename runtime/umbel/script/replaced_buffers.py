"""Gives a notice if round 1 replaces a buffer, such as a feature mean, with another value from the sample."""

from __future__ import annotations

from typing import Any

import numpy as np

from umbel.script.client_link import ClientLink
from umbel.script.weights import Named, Weights

TOLERANCE = 1e-4  # relative; constants such as a table of sines differ slightly between machines
BLOCK = 1 << 16  # values that are compared at once
MAX_NAMES = 3
REPLACED = (
    "round 1 has replaced this silo's {} with other values from spec.app.sample; if the script computes such a buffer "
    "from its data, take the values from spec.prepare or from constants, or keep each silo's own by naming the buffer "
    "in spec.model.localParameters (not under DP-SGD)"
)


def check_buffers(arrays: Named, weights: Weights, client: ClientLink) -> Named:
    """Yields the arrays of the initial model, and compares each buffer just before it is overwritten."""
    buffers = weights.find_plain_buffers()
    replaced = []
    for name, received in arrays:
        if name in buffers and name not in weights.own_names:
            ((_, own),) = weights.get([name])
            if _differ(own, received):
                replaced.append(name)
        yield name, received
    if replaced:
        names = ", ".join(map(repr, replaced[:MAX_NAMES]))
        if len(replaced) > MAX_NAMES:
            names += f" and {len(replaced) - MAX_NAMES} more"
        client.remark("replaced buffers", REPLACED.format(names))


def _differ(own: Any, received: Any) -> bool:
    for start in range(0, own.size, BLOCK):
        before = own.flat[start : start + BLOCK].astype(np.float64)
        after = received.flat[start : start + BLOCK].astype(own.dtype).astype(np.float64)
        sizes = np.abs(after)
        # A value near 0 has the rounding error of its neighbors, but a large neighbor must not hide a difference.
        if (np.abs(before - after) > TOLERANCE * np.maximum(sizes, min(1.0, sizes.max()))).any():
            return True
    return False
