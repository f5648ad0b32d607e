"""The names of a Keras model's weights in a job, which are the same for `federate` and for a script."""

from typing import Any


def weights_by_name(model: Any) -> dict[str, Any]:
    """Returns the variables by layer and name, without the model's own name, because Keras numbers models."""
    weights = {}
    seen_names = set()
    for index, variable in enumerate(model.weights):
        name = variable.path.removeprefix(f"{model.name}/").replace("/", ".")
        # Nested models may repeat a name. Each later one gets its index among all weights, as in "dense.kernel.4".
        weights[f"{name}.{index}" if name in seen_names else name] = variable
        seen_names.add(name)
    return weights
