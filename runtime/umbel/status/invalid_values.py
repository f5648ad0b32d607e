"""Removes from JSON data the values that its validation has refused, so that the rest can be read."""

from typing import Any

from pydantic_core import ErrorDetails

KeyPath = tuple[int | str, ...]


def locate(fault: ErrorDetails) -> KeyPath:
    """Returns the path of the value to remove. A part that lacks a required field is removed as a whole."""
    path = fault["loc"]
    return path[:-1] if fault["type"] == "missing" or path[-1:] == ("[key]",) else path


def without(data: Any, paths: list[KeyPath]) -> Any:
    """Returns a copy of JSON data without the values at these paths."""
    if () in paths or not isinstance(data, dict | list):
        return {}
    inner: dict[int | str, list[KeyPath]] = {}
    for first, *rest in paths:
        inner.setdefault(first, []).append(tuple(rest))
    kept = {
        key: without(value, inner[key]) if key in inner else value
        for key, value in (data.items() if isinstance(data, dict) else enumerate(data))
        if key not in inner or (() not in inner[key] and isinstance(value, dict | list))
    }
    return kept if isinstance(data, dict) else list(kept.values())
