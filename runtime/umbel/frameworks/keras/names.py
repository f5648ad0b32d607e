"""The names of a Keras model's weights in a job, which are the same for `federate` and for a script."""

from __future__ import annotations

from typing import Any


def weights_by_name(model: Any) -> dict[str, Any]:
    """Returns the variables by layer and name, without the model's own name, because Keras numbers models."""
    named = [(v.path.removeprefix(f"{model.name}/").replace("/", "."), v) for v in model.weights]
    return {name if i == [n for n, _ in named].index(name) else f"{name}.{i}": v for i, (name, v) in enumerate(named)}
