"""Applies ``spec.data`` to what ``examples(ctx)`` has returned, as far as that data states its own names."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from umbel.sdk.data_names import DataMismatch, DataNames, is_frame


def as_declared(data: Any, names: DataNames) -> Any:
    """Returns training or held-out data whose DataFrames have the declared order. Raises DataMismatch."""
    if names.classes:
        _check_numbering(data, names)
    return _ordered(data, names) if names.features else data


def _ordered(data: Any, names: DataNames) -> Any:
    """The inputs of a tuple (inputs, targets, …) get only the features. Any other frame may hold its targets too, so
    its other columns follow the features."""
    if is_frame(data):
        features = names.select_features(data).columns
        return data[[*features, *(name for name in dict.fromkeys(data.columns) if name not in names.features)]]
    if type(data) not in (tuple, list) or not data:
        return data
    if not is_frame(data[0]):
        parts = [_ordered(part, names) if type(part) in (tuple, list) else part for part in data]
        return data if all(new is old for new, old in zip(parts, data, strict=True)) else type(data)(parts)
    if any(not is_frame(part) or set(names.features).isdisjoint(part.columns) for part in data[1:]):
        return type(data)([names.select_features(data[0]), *data[1:]])
    return type(data)(_ordered(part, names) for part in data)


def _check_numbering(data: Any, names: DataNames) -> None:
    """Refuses a dataset that has numbered the classes that it found, as torchvision's do, and not as the job does."""
    dataset = data.dataset if hasattr(data, "batch_sampler") else data
    while hasattr(dataset, "indices") and hasattr(dataset, "dataset"):  # a Subset keeps the labels
        dataset = dataset.dataset
    own = getattr(dataset, "class_to_idx", None)
    if not isinstance(own, Mapping) or getattr(dataset, "target_transform", None) is not None:
        return
    for (name, number), declared in zip(own.items(), names.class_numbers(own), strict=True):
        if number != declared:
            raise DataMismatch(
                f"spec.data.classes: this silo's dataset gives {name!r} the number {number}, and the job {declared}; "
                "set dataset.target_transform = ctx.data.class_numbers(dataset.classes).item"
            )
