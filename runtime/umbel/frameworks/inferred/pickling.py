"""Turns values that may hold torch's tensors into bytes, and back.

The bytes are written by a silo and never leave it, so they may be unpickled.
"""

import io
from typing import Any

import torch

from umbel.frameworks.inferred import stored_pickles


def to_bytes(value: object) -> bytes:
    file = io.BytesIO()
    torch.save(value, file)
    return file.getvalue()


def from_bytes(data: Any) -> Any:
    return torch.load(io.BytesIO(data), map_location="cpu", pickle_module=stored_pickles, weights_only=False)
