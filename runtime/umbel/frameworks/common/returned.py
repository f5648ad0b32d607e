"""Reads what a training function returns: nothing, a loss, metrics by name, the trained model, or both."""

from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from typing import Any

from umbel.sdk.reported_metrics import NotANumber, as_float

SEQUENCES = (tuple, list)


def split_model_and_metrics(returned: Any, is_model: Callable[[Any], bool]) -> tuple[Any, dict[str, Any]]:
    """Returns (the model among the returned values, or None; the metrics).

    ``is_model`` tells whether a value is a model. Beside one, only numbers and metrics by name are read, because a
    script may return its optimizer too. ``model, optimizer, 0.3`` gives the model and {"loss": 0.3}, and so does the
    checkpoint ``{"state": model.state_dict(), "loss": 0.3}``.
    """
    if is_model(returned):
        return returned, {}
    if isinstance(returned, Mapping):
        # A JAX model of one array looks like any number, so a number in a mapping is taken for a metric.
        models = [value for value in returned.values() if is_model(value) and not _is_number(value)]
        if models:
            return models[0], {name: value for name, value in returned.items() if _is_number(value)}
    if isinstance(returned, SEQUENCES):
        model_indices = [index for index, value in enumerate(returned) if is_model(value)]
        if model_indices:
            others = list(returned)
            model = others.pop(model_indices[0])
            metrics = [value for value in others if _is_metric(value)]
            return model, as_metrics(metrics[0] if len(metrics) == 1 else metrics or None)
    return None, as_metrics(returned)


def as_metrics(returned: Any) -> dict[str, Any]:
    """Returns the result of a training function as metrics. It may be None, a loss, or metrics by name.

    Invalid values are left out later, with a message in the silo's log. The training counts all the same.
    """
    if returned is None:
        return {}
    metrics = metrics_by_name(returned)
    return dict(metrics) if isinstance(metrics, Mapping) else {"loss": metrics}


def metrics_by_name(returned: Any) -> Any:
    """Returns the metrics of a tuple or list that has one mapping, such as (loss, {"accuracy": 0.9}), and those of a
    dataclass or named tuple. Other values are returned as they are."""
    if is_dataclass(returned) and not isinstance(returned, type):
        return {field.name: getattr(returned, field.name) for field in fields(returned)}
    values = returned if isinstance(returned, SEQUENCES) else ()
    mappings = [value for value in values if isinstance(value, Mapping)]
    if not mappings and callable(getattr(returned, "_asdict", None)):
        return returned._asdict()
    if len(mappings) != 1:
        return returned
    # A single number beside the mapping is the loss.
    numbers = [value for value in values if value is not mappings[0] and _is_metric(value)]
    return ({"loss": numbers[0]} if len(numbers) == 1 else {}) | dict(mappings[0])


def _is_metric(value: Any) -> bool:
    """Whether this is a number or a flat mapping. A nested one may be the state of an optimizer."""
    if isinstance(value, Mapping):
        return not any(isinstance(item, Mapping | list | tuple) for item in value.values())
    return _is_number(value)


def _is_number(value: Any) -> bool:
    try:
        as_float(value)
    except NotANumber:
        return False
    return True
