"""Splits a silo's examples by the levels of each variable, for `umbel.metrics.by_subgroup`."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from numbers import Real
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.common.contracts.subgroup_levels import MAX_LEVELS, MISSING
from umbel.sdk.arrays import as_array, unwrap_table
from umbel.sdk.metric_counts import as_numbers, input_error, measuring_subsets
from umbel.sdk.metric_kinds.registry import get_kind
from umbel.sdk.pooled import Pooled

NAME = "by_subgroup"

Mask = NDArray[np.bool_]


def measure_subgroups(
    metric: Callable[..., float], arrays: Sequence[Any], groups: Mapping[str, Any], options: Mapping[str, Any]
) -> Pooled:
    """Returns the overall metric with its `Pooled.subgroups`."""
    if not (callable(metric) and arrays):
        raise input_error(NAME, "pass the function and then its arrays, as in by_subgroup(auc, labels, scores, …)")
    if not (hasattr(groups, "items") and getattr(groups, "ndim", 2) == 2 and len(groups.keys())):
        raise input_error(NAME, 'groups must map each variable to its values, as in groups={"sex": sex}')
    arrays = [_as_rows(unwrap_table(array)) for array in arrays]
    by_example = {name: as_numbers(NAME, option) for name, option in options.items() if np.ndim(option)}
    _check_lengths({f"array {number}": array for number, array in enumerate(arrays, 1)} | by_example, groups)

    def measure(rows: Any) -> Pooled:
        selected = {name: option[rows] for name, option in by_example.items()}
        result = metric(*(array[rows] for array in arrays), **{**options, **selected})
        if not isinstance(result, Pooled):
            raise input_error(
                NAME, "the function returns a plain number; pass a function from umbel.metrics, such as auc"
            )
        if not get_kind(result.kind).is_additive:
            function = result.kind.partition(":")[0]
            raise input_error(NAME, f"{function} counts pairs, so small levels could not be merged; report it alone")
        return result

    overall = measure(slice(None))
    subgroups: dict[str, dict[str, Pooled]] = {}
    for variable, values in groups.items():
        subgroups[variable] = {}
        for level, mask in _split(variable, values).items():
            rows = np.flatnonzero(mask)
            with measuring_subsets():
                part = measure(rows)
            if part.cells:
                part.rows = min(len(rows), part.rows or get_kind(part.kind).size(part.cells))
                subgroups[variable][level] = part
    overall.subgroups = subgroups
    return overall


def _as_rows(values: Any) -> Any:
    """Returns an array whose rows can be selected. Texts, and the dicts of a detector, stay as they are."""
    is_list = (
        isinstance(values, Collection) and not isinstance(values, str | Mapping) and getattr(values, "ndim", 1) > 0
    )
    first = next(iter(values), None) if is_list else None
    if isinstance(first, list | tuple | np.ndarray) and _has_items(first):  # several references for one text
        first = next((text for text in first if isinstance(text, str)), first[0])  # a table may pad them
    return np.fromiter(values, object, len(values)) if isinstance(first, str | Mapping) else as_numbers(NAME, values)


def _has_items(row: Any) -> bool:
    return getattr(row, "ndim", 1) > 0 and len(row) > 0


def _check_lengths(arrays: Mapping[str, Any], groups: Mapping[str, Any]) -> None:
    lengths = {}
    for name, values in (*arrays.items(), *((f"groups[{name!r}]", values) for name, values in groups.items())):
        if isinstance(values, str) or not hasattr(values, "__len__") or getattr(values, "ndim", 1) == 0:
            raise input_error(NAME, f"{name} is a single value; pass a list or an array with one value per example")
        lengths[name] = len(values)
    if len(set(lengths.values())) > 1:
        listed = ", ".join(f"{name} has {length}" for name, length in lengths.items())
        raise input_error(NAME, f"the lengths differ: {listed}; each must have one entry per example")


def _split(variable: str, values: Any) -> dict[str, Mask]:
    """Returns which examples have each level."""
    masks: dict[str, Mask] = {}
    for level, mask in _find_levels(variable, values):
        masks[level] = masks[level] | mask if level in masks else mask
        if len(masks) > MAX_LEVELS + 1:
            raise input_error(
                NAME, f"{variable} has more than {MAX_LEVELS} levels; group its values, for example with pandas.cut"
            )
    return masks


def _find_levels(variable: str, values: Any) -> Iterator[tuple[str, Mask]]:
    """Yields each distinct value's level and examples. It does not sort, which is slow for strings."""
    if hasattr(values, "factorize"):  # pandas, which gives missing values the code −1
        codes, distinct = values.factorize()
        names = [*map(_name_level, distinct), MISSING]
        return ((names[code], mask) for code, mask in _find_distinct(codes))
    # In a list of strings, NumPy would turn NaN into the text "nan".
    array = np.array(values, object) if isinstance(values, list | tuple) else as_array(values)
    if array.size != len(array):
        raise input_error(NAME, f"{variable} has the shape {array.shape}; pass one level per example")
    if array.dtype != object:
        return ((_name_level(value), mask) for value, mask in _find_distinct(array.ravel()))
    items = array.ravel().tolist()
    numbers: dict[str, int] = {}
    code_of = {item: numbers.setdefault(_name_level(item), len(numbers)) for item in dict.fromkeys(items)}
    codes = np.fromiter(map(code_of.__getitem__, items), np.int32, len(items))
    return ((level, codes == code) for level, code in numbers.items())


def _find_distinct(array: NDArray[Any]) -> Iterator[tuple[Any, Mask]]:
    remaining = np.ones(len(array), bool)
    while remaining.any():
        value = array[remaining.argmax()]
        mask = array != array if _is_nan(value) else array == value
        remaining &= ~mask
        yield value, mask


def _is_nan(value: Any) -> bool:
    try:
        return bool(value != value)
    except TypeError:  # pandas.NA has no truth value
        return True


def _name_level(value: Any) -> str:
    """Returns a value as a manifest spells it. A column of integers becomes one of floats if it has a NaN."""
    value = value.item() if hasattr(value, "item") and not isinstance(value, np.floating) else value
    if value is None or _is_nan(value):
        return MISSING
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, Real) and float(value).is_integer():
        return f"{value:z.0f}"
    return (value.decode(errors="replace") if isinstance(value, bytes) else str(value)) or MISSING
