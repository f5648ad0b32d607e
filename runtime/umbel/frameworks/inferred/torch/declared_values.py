"""Carries what a script declares with ``federate(…, keep=[…])`` from round to round."""

import io
from collections import deque
from collections.abc import Sequence
from operator import attrgetter
from typing import Any

import numpy as np
import torch

from umbel.frameworks.inferred import stored_pickles
from umbel.frameworks.inferred.attributes import NUMBERS
from umbel.frameworks.inferred.carried_values import CarriedValues
from umbel.frameworks.inferred.pickling import to_bytes
from umbel.sdk.api import Unsupported

KINDS = (
    "an object with state_dict and load_state_dict, a tensor, a dict of numbers or tensors, or the name of an "
    "attribute of the module"
)


def check(keep: object) -> None:
    """Checks that ``keep`` is a list of objects that can be carried between rounds.

    Raises:
        TypeError: It is not a list, or an element cannot be kept.
    """
    if not isinstance(keep, list | tuple):
        raise TypeError(f"keep has the type {type(keep).__name__}; it must be a list, as in keep=[ema, counters]")
    for place, kept in enumerate(keep):
        if not (_has_state(kept) or (isinstance(kept, str | dict | torch.Tensor) and _is_plain(kept))):
            raise TypeError(f"keep[{place}], of type {type(kept).__name__}, cannot be kept; it must be {KINDS}")


class DeclaredValues(CarriedValues):
    """Objects, or the attributes of ``module`` that are named by texts. Raises Unsupported if one cannot be kept."""

    def __init__(self, key: str, declared: Sequence[Any], module: torch.nn.Module | None = None) -> None:
        super().__init__(key)
        self._declared = declared
        self._module = module
        self._labels = [kept if isinstance(kept, str) else type(kept).__name__ for kept in declared]
        self._have_state = [_has_state(self._object(kept)) for kept in declared]
        self._initial = self.read()

    def read(self) -> bytes:
        values = []
        for label, kept in zip(self._labels, map(self._object, self._declared), strict=True):
            if not (_has_state(kept) or _is_plain(kept)):
                raise Unsupported(f"keep: {label} contains values other than numbers and tensors; it must be {KINDS}")
            plain = dict(kept) if isinstance(kept, dict) else kept
            values.append((True, kept.state_dict()) if _has_state(kept) else (False, plain))
        if [has_state for has_state, _ in values] != self._have_state:
            raise Unsupported(f"keep: `train` created or removed one of {self._labels}; create it in __init__")
        return to_bytes((self._labels, values))

    def write(self, data: bytes) -> None:
        labels, values = torch.load(io.BytesIO(data or self._initial), pickle_module=stored_pickles, weights_only=False)
        if labels != self._labels:
            raise Unsupported(f"keep has {self._labels}, but the silo has saved {labels}; undo that or start a new job")
        for declared, (has_state, value) in zip(self._declared, values, strict=True):
            kept = self._object(declared)
            if has_state:
                kept.load_state_dict(value)
            elif isinstance(kept, dict) and isinstance(value, dict):
                _refill(kept, value)
            elif isinstance(declared, str):
                owner, _, name = declared.rpartition(".")
                setattr(self._object(owner) if owner else self._module, name, _in_place(kept, value))
            else:
                kept.data = value.data.to(kept.device)

    def _object(self, declared: Any) -> Any:
        try:
            return attrgetter(declared)(self._module) if isinstance(declared, str) else declared
        except AttributeError:
            raise Unsupported(f"keep: the module has no attribute {declared!r}; set it in __init__") from None


def _refill(kept: dict[Any, Any], saved: dict[Any, Any]) -> None:
    values = {name: _in_place(kept.get(name), value) for name, value in saved.items()}
    kept.clear()
    kept.update(values)


def _in_place(present: Any, saved: Any) -> Any:
    """Returns the value to restore. A trained tensor is updated in place, because an optimizer may hold it."""
    if isinstance(present, torch.Tensor) and present.requires_grad and present.is_leaf and torch.is_tensor(saved):
        present.data = saved.data.to(present.device)
        return present
    return saved


def _has_state(kept: object) -> bool:
    return hasattr(kept, "state_dict") and hasattr(kept, "load_state_dict") and not isinstance(kept, type)


def _is_plain(value: object) -> bool:
    if isinstance(value, dict | list | tuple | set | deque):
        return all(map(_is_plain, value.values() if isinstance(value, dict) else value))
    return value is None or isinstance(value, (*NUMBERS, str, torch.Tensor, np.ndarray))
