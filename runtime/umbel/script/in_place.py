"""Restores optimizers so that their containers and tensors stay the same objects.

torch's `load_state_dict` replaces them. A wrapper, a variable of the script or a captured CUDA graph would then go on
with the old ones.
"""

import contextlib
import sys
from collections.abc import Iterable, Iterator
from typing import Any

from umbel.script.keep_check import is_optimizer


@contextlib.contextmanager
def keeping_containers(objects: Iterable[Any]) -> Iterator[None]:
    """Gives the optimizers among these objects their ``param_groups`` and ``state`` back, with the loaded contents.

    All are loaded in one block, because two optimizers may share their groups.
    """
    owners = {id(own): own for own in objects if getattr(own, "__dict__", {}).keys() >= {"param_groups", "state"}}
    held = [(own, own.param_groups, list(own.param_groups), own.state) for own in owners.values()]
    yield
    for own, groups, members, state in held:
        for old, loaded in zip(members, own.param_groups, strict=True):
            if old is not loaded:
                old.update({key: _copy_into(old.get(key), value, set()) for key, value in loaded.items()})
        groups[:] = members
        if state is not own.state:
            state.clear()
            state.update(own.state)
        own.param_groups = groups
        own.state = state


def load_in_place(own: Any, state: Any) -> None:
    """Calls `load_state_dict`. An optimizer gets its own tensors, filled with the saved values, wherever they fit."""
    if is_optimizer(own) and getattr(own, "state", None) and isinstance(state, dict) and "state" in state:
        state = state | {"state": _copy_into(own.state_dict()["state"], state["state"], set())}
    own.load_state_dict(state)


def has_tensors_to_fill(own: Any) -> bool:
    """Whether its saved state needs no room on a GPU, since it is copied into existing tensors or moved by torch."""
    is_plain = (
        is_optimizer(own) and getattr(type(own), "load_state_dict", None) is _torch().optim.Optimizer.load_state_dict
    )
    return is_plain and bool(own.state)


def _copy_into(present: Any, saved: Any, filled: set[int]) -> Any:
    """Returns ``saved``, with each tensor replaced by the one at the same place in ``present``, after a copy into it.

    Args:
        filled: The addresses that were written to, since two places may now have the same tensor.
    """
    if isinstance(present, dict) and isinstance(saved, dict):
        return {key: _copy_into(present.get(key), value, filled) for key, value in saved.items()}
    is_pair = type(present) is type(saved) is _torch().Tensor and present.layout == saved.layout == _torch().strided
    if not is_pair or (present.shape, present.dtype) != (saved.shape, saved.dtype) or present.data_ptr() in filled:
        return saved
    filled.add(present.data_ptr())
    present.detach().copy_(saved)
    return present


def _torch() -> Any:
    return sys.modules["torch"]
