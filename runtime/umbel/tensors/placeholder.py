"""The stand-in for the model of an evaluation job whose code loads its own models.

The protocol, the checkpoints and the agents of all releases expect a model, so such a job passes this one tensor
around. User code never sees it, and no command hands it out as a result.
"""

from collections.abc import Iterable
from pathlib import Path

import numpy as np

from umbel.tensors.layout import Array

NAME = "umbel.no_model"
NO_MODEL = (
    "is an evaluation job without a model file, since its code loads the models under test; its report has the results"
)


def make_placeholder() -> dict[str, Array]:
    return {NAME: np.zeros(1, np.float32)}


def is_placeholder(tensor_names: Iterable[str]) -> bool:
    return NAME in tensor_names


def is_placeholder_file(path: Path) -> bool:
    """Whether a file holds the stand-in. A missing or damaged file does not."""
    from safetensors import SafetensorError, safe_open  # a script's process starts without it

    try:
        with safe_open(str(path), framework="numpy") as file:
            return is_placeholder(file.keys())
    except OSError, SafetensorError:
        return False
