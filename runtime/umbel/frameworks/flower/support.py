"""Which of Flower's strategies and mods can be carried over, and as what. All others are refused by name."""

import inspect
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from umbel.frameworks.flower.library import FlowerError

_ADAGRAD = {"serverLearningRate": "eta", "beta1": "beta_1", "tau": "tau"}
_ADAM = {**_ADAGRAD, "beta2": "beta_2"}

# Flower's class: Umbel's strategy, and for each of its parameters the attribute of Flower's object.
STRATEGIES: Mapping[str, tuple[str, Mapping[str, str]]] = {
    "FedAvg": ("FedAvg", {}),
    "FedProx": ("FedAvg", {}),  # the proximal term is in the app's own loss
    "FedAvgM": ("FedAvgM", {"serverLearningRate": "server_learning_rate", "momentum": "server_momentum"}),
    "FedAdagrad": ("umbel.flower.optimizers:FedAdagrad", _ADAGRAD),
    "FedAdam": ("umbel.flower.optimizers:FedAdam", _ADAM),
    "FedYogi": ("umbel.flower.optimizers:FedYogi", _ADAM),
    "FedMedian": ("Median", {}),
    "FedTrimmedAvg": ("TrimmedMean", {"trim": "beta"}),
}

CONFIGURE_METHODS = {"configure_train", "configure_fit", "configure_evaluate"}
EVALUATION_METHODS = {"aggregate_evaluate", "evaluate"}  # never called; they do not make the model
# An overridden `start` runs until it calls Flower's, as the ServerApp's main function does. It cannot use the grid.
HARMLESS = {"summary", "initialize_parameters", "start"}
PRIVACY_MODS = ("localdp", "centraldp", "secagg")  # parts of their modules' names


class EquivalentStrategy(NamedTuple):
    """The ``spec.strategy`` that does what a strategy of Flower does."""

    name: str
    parameters: dict[str, float]

    def __str__(self) -> str:
        parameters = ", ".join(f"{key}: {value}" for key, value in self.parameters.items())
        return f"{{name: '{self.name}', parameters: {{{parameters}}}}}"


def translate_strategy(strategy: object) -> EquivalentStrategy:
    """Returns the name and parameters of the Umbel strategy that is equivalent to a Flower strategy.

    Raises:
        FlowerError: Umbel would compute a different model.
    """
    class_name = type(strategy).__name__
    base = _flower_base_class(strategy).__name__
    if base not in STRATEGIES:
        raise FlowerError(
            f"the strategy {class_name} cannot be converted from Flower; supported strategies: {', '.join(STRATEGIES)}"
        )
    overrides = find_overrides(strategy)
    # An app may override either group, but not both: its configuration could depend on evaluations that it never sees.
    allowed = HARMLESS | (CONFIGURE_METHODS if overrides & CONFIGURE_METHODS else EVALUATION_METHODS)
    refused = sorted(overrides - allowed)
    if refused:
        raise FlowerError(
            f"the strategy {class_name} overrides {', '.join(refused)} of {base}, which Umbel's server cannot call; "
            "remove that if it only logs or saves, or else write an Umbel strategy (docs/train/custom-algorithms.md)"
        )
    name, attributes = STRATEGIES[base]
    return EquivalentStrategy(name, {key: float(getattr(strategy, attribute)) for key, attribute in attributes.items()})


def find_overrides(strategy: object) -> set[str]:
    """Returns the methods of Flower's class that the app has replaced, in a subclass or on the object."""
    base = _flower_base_class(strategy)
    methods = [name for name, _ in inspect.getmembers(base, inspect.isfunction) if not name.startswith("__")]
    return {
        name for name in methods if inspect.getattr_static(strategy, name) is not inspect.getattr_static(base, name)
    }


def _flower_base_class(strategy: object) -> type:
    return next((kind for kind in type(strategy).__mro__ if kind.__module__.startswith("flwr.")), object)


def check_mods(client_app: Any) -> None:
    """Rejects Flower's privacy mods, which need Flower's server or draw noise from the public seed.

    Raises:
        FlowerError: The app uses such a mod.
    """
    for handler in (client_app._call, *client_app._registered_funcs.values()):
        for mod in _iter_closure_values(handler):
            # A mod is a function, or an object whose class may derive from one of Flower's.
            for origin in (mod,) if inspect.isfunction(mod) else type(mod).__mro__:
                if origin.__module__.startswith("flwr.") and any(part in origin.__module__ for part in PRIVACY_MODS):
                    raise FlowerError(
                        f"the mod {origin.__name__} would protect nothing on Umbel; remove it, and see "
                        "docs/privacy/opacus.md for differential privacy with Opacus"
                    )


def _iter_closure_values(handler: object) -> Iterator[object]:
    """Yields the values that Flower's wrappers around a handler have captured, recursively.

    Flower keeps the mods of a single function only in the closures that it wraps around it.
    """
    if inspect.isfunction(handler) and handler.__module__.startswith("flwr."):
        for cell in handler.__closure__ or ():
            yield cell.cell_contents
            yield from _iter_closure_values(cell.cell_contents)
