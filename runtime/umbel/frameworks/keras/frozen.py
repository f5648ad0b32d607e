"""Finds the frozen weights of a Keras model, which are the same for `federate` and for a script."""

from typing import Any


def find_frozen_ids(model: Any) -> set[int]:
    """Returns the ids of weights that could be trained but are in a frozen layer. Statistics of a layer are not among
    them."""
    layers = [model, *getattr(model, "_flatten_layers", lambda: ())()]
    # The public `trainable_weights` omits frozen layers, and `non_trainable_weights` mixes them with statistics.
    frozen = set()
    for layer in layers:
        for variable in getattr(layer, "_trainable_variables", ()):
            if not variable.trainable:
                frozen.add(id(variable))
    return frozen
