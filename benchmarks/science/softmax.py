"""The probabilities that follow from scores, with one row for each example."""

from typing import Any

import numpy as np


def softmax(scores: Any) -> Any:
    powers = np.exp(scores - scores.max(axis=1, keepdims=True))
    return powers / powers.sum(axis=1, keepdims=True)
