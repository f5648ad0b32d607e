"""Converts the arrays that the user's code returns, of whatever library."""

import sys
from typing import Any

import numpy as np

from umbel.tensors.layout import Array


def unwrap_table(values: Any) -> Any:
    """Returns a DataFrame as an array, since iterating over it gives no rows. Returns anything else as it is."""
    return np.asarray(values) if hasattr(values, "columns") else values


def as_array(value: Any) -> Array:
    """Returns any library's array as one of NumPy. Raises whatever that library raises if this is not possible.

    A tensor of torch is converted by its own functions, because NumPy refuses one that needs a gradient, lies on a GPU
    or holds bfloat16.
    """
    if callable(getattr(value, "detach", None)):
        torch = sys.modules["torch"]
        value = value.detach().cpu()
        if value.dtype == torch.bfloat16:  # its bits pass as integers
            return np.asarray(value.view(torch.uint16).numpy().view("bfloat16"))
        value = value.numpy()
    return np.asarray(value)
