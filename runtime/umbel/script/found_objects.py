"""Keeps the optimizers, schedulers and gradient scalers that a script has made before its loop, without ``keep``.

A checkpoint has one `SavedObject` for each. In a new process, they are matched by their role, and then by their order
of creation.
"""

import copy
import weakref
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from umbel.common.contracts import failure_codes
from umbel.script.errors import CodedScriptError
from umbel.script.in_place import load_in_place
from umbel.script.keep_check import KeepCheck, has_state, is_optimizer, is_scheduler
from umbel.script.tensor_pickles import TensorWriter

# In place of a pickled state:
AS_MADE = None  # the optimizer has no state and its first settings, or the script has discarded the object
NOT_HERE = b""  # ``keep`` has the state, or it cannot be saved


class SavedObject(NamedTuple):
    """A found object in a checkpoint, which stores it as a plain tuple."""

    role: str
    kind: str
    state: bytes | None


class FoundObject:
    """An object from before the loop. The reference is weak, since a script may make a new one in each epoch.

    Attributes:
        is_saved_here: Whether `FoundObjects` saves its state.
    """

    def __init__(self, own: Any, check: KeepCheck) -> None:
        self.get = weakref.ref(own)
        self.role = check.describe_role(own)
        self.kind = type(own).__name__
        self.is_saved_here = not check.is_saved(own) and _can_pickle(own)
        self._first_settings = copy.deepcopy(_list_settings(own))
        self._groups = 0  # their number at this process's first checkpoint

    def save(self, dumps: Callable[[list[Any]], bytes]) -> bytes | None:
        """Raises WrongResult if a restarted optimizer would lack a group of parameters."""
        own = self.get()
        if own is None or not self.is_saved_here:
            return AS_MADE if self.is_saved_here else NOT_HERE
        settings = _list_settings(own)
        first = self._first_settings
        is_as_made = not has_state(own) and repr(settings[: len(first)]) == repr(first)
        # A restarted script may add a group again in its first round. That is harmless if no state belongs to it.
        self._groups = self._groups or len(settings)
        if len(settings) != (self._groups if is_as_made else len(first)):
            raise CodedScriptError(failure_codes.STATE_NOT_KEPT, f"{self.kind} has gained a group of parameters")
        return AS_MADE if is_as_made else dumps([_read_state(own)])

    def reset(self) -> None:
        """Undoes what a repeated epoch has done to an optimizer."""
        own = self.get()
        if own is not None and is_optimizer(own):
            own.state.clear()
            for group, first in zip(own.param_groups, self._first_settings, strict=False):
                group.update(copy.deepcopy(first))


class FoundObjects:
    """The found objects of one loop.

    Args:
        made: What the script has made before its loop, the oldest first.
    """

    def __init__(self, made: Sequence[Any], check: KeepCheck) -> None:
        self._check = check
        self._found = [FoundObject(own, check) for own in made if check.trains_model(own)]
        self._outside = [weakref.ref(own) for own in made if is_optimizer(own) and not check.trains_model(own)]

    def agree(self, gather: Callable[[list[str]], list[list[str]]]) -> None:
        """Begins to keep the objects, unless the ranks have different ones. Only the states of rank 0 are saved."""
        roles = [found.role for found in self._found]
        if any(other != roles for other in gather(roles)):
            self._found = []
        self._check.add_kept(self.list_saved_here())

    def list_all(self) -> list[Any]:
        return [own for found in self._found if (own := found.get()) is not None]

    def list_saved_here(self) -> list[Any]:
        return [own for found in self._found if found.is_saved_here and (own := found.get()) is not None]

    def list_to_check(self) -> list[Any]:
        """Returns the objects that have stepped in the loop, and may train only the model.

        Plain SGD may train something else entirely, such as a perturbation, since a restart does not change it.
        """
        outside = (own for reference in self._outside if (own := reference()) is not None and has_state(own))
        return [own for own in (*self.list_saved_here(), *outside) if self._check.has_stepped(own)]

    def save(self, dumps: Callable[[list[Any]], bytes]) -> list[tuple[str, str, bytes | None]]:
        """Returns each `SavedObject`. Raises WrongResult."""
        return [(found.role, found.kind, found.save(dumps)) for found in self._found]

    def restore(self, saved: Sequence[SavedObject], loads: Callable[[bytes, Any], Any]) -> None:
        """Raises WrongResult if a state has no object, or might be that of another one.

        Args:
            loads: Unpickles a state for an object.
        """
        by_role: dict[str, list[SavedObject]] = defaultdict(list)
        for entry in saved:
            by_role[entry.role].append(entry)
        for role, entries in by_role.items():
            present = [found for found in self._found if found.role == role]
            if [entry.kind for entry in entries] == [found.kind for found in present]:
                for entry, found in zip(entries, present, strict=True):
                    if entry.state is AS_MADE:
                        found.reset()
                    elif entry.state and (own := found.get()) is not None:
                        load_state(own, loads(entry.state, own))
            elif any(entry.state for entry in entries):
                raise CodedScriptError(failure_codes.SAVED_STATE_UNMATCHED, entries[0].kind)


def load_state(own: Any, state: dict[str, Any]) -> None:
    if state:  # a GradScaler without a GPU has none, and one with a GPU refuses that
        load_in_place(own, state if is_optimizer(own) else own.state_dict() | state)


def _read_state(own: Any) -> dict[str, Any]:
    """Leaves out references to other optimizers and schedulers, which must not come back as copies."""

    def is_reference(value: Any) -> bool:
        members = value if isinstance(value, list | tuple) else [value]
        return any(is_optimizer(member) or is_scheduler(member) for member in members)

    return {key: value for key, value in own.state_dict().items() if not is_reference(value)}


def _can_pickle(own: Any) -> bool:
    """If not, `KeepCheck` still finds out whether the object matters."""
    try:
        TensorWriter().dumps([_read_state(own)])
    except Exception:  # each library has its own exceptions, as for a sharded optimizer
        return False
    return True


def _list_settings(own: Any) -> list[dict[str, Any]]:
    return [{key: value for key, value in it.items() if key != "params"} for it in getattr(own, "param_groups", ())]
