"""Carries the plain attributes that a training changes, such as a count of steps, from round to round.

Only numbers, flags and None are stored. A tensor, a list or a text may hold the silo's examples, and must not reach a
disk unasked. A number may describe such an object, as the length of a cache does, and would be wrong without it. So if
a training also changes an attribute that is not stored, none is: they all stay in the process, and a notice names them.
The same goes for a flag that the first training sets, which may say what this process has set up.
"""

import contextlib
import io
import pickle
import sys
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np

from umbel.frameworks.inferred import stored_pickles
from umbel.frameworks.inferred.carried_values import CarriedValues
from umbel.sdk.context import Context, call_of
from umbel.sdk.reported_metrics import Remark

NUMBERS = (int, float, np.number, np.bool_)
ABSENT = ...  # in place of the value of an attribute that does not exist


class ObjectMark(NamedTuple):
    """What shows that an object was replaced or changed, without keeping it alive.

    ``device`` is set for a tensor, unless it is the result of a forward pass.
    """

    identity: int
    version: object = None
    device: object = None


def mark(value: Any) -> Any:
    """Returns a number or None as it is, and an ObjectMark for anything else."""
    kind = type(value)  # `isinstance` would run the code of a lazy proxy
    if issubclass(kind, (dict, list, set, deque)):
        return ObjectMark(id(value), len(value))
    if value is None or issubclass(kind, NUMBERS):
        return value
    torch = sys.modules.get("torch")  # a Keras client may not have it
    if torch and issubclass(kind, torch.Tensor):
        return ObjectMark(id(value), value.is_inference() or value._version, None if value.grad_fn else value.device)
    if kind is np.ndarray:
        return ObjectMark(id(value), hash(value.flat[:: max(1, value.size // 4096)].tobytes()), "cpu")
    return ObjectMark(hash(value) if kind is str or (torch and kind is torch.device) else id(value))


def changes(before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, tuple[Any, Any]]:
    """Returns the old and the new mark of each name whose mark differs."""
    pairs = ((name, before.get(name, ABSENT), after.get(name, ABSENT)) for name in {**before, **after})
    return {
        name: (old, new) for name, old, new in pairs if old is not new and (type(old) is not type(new) or old != new)
    }


def is_updated_tensor(old: Any, new: Any) -> bool:
    """Whether two different marks are those of a tensor that has got other values, and has not only been moved."""
    return isinstance(old, ObjectMark) and isinstance(new, ObjectMark) and old.device == new.device is not None


class Attributes(CarriedValues):
    """The plain attributes of some objects.

    Args:
        key: The name of the entry in the silo's state.
        owners: The objects, by names that are the same in each process, as those of ``named_modules()`` are.
        remedy: Returns what to write for the attributes that are not carried, given their names.
        ignored: Attributes that something else looks after: ``name`` of any owner, or ``owner.name`` of one.
    """

    def __init__(
        self, key: str, owners: Mapping[str, object], remedy: Callable[[list[str]], str], ignored: Collection[str] = ()
    ) -> None:
        super().__init__(key)
        self._owners = owners
        self._remedy = remedy
        self._ignored = ignored
        self._initial: dict[str, Any] = {}  # of the attributes that are carried
        self._last: dict[str, Any] | None = None  # the marks after the last training
        self._obstacle = ""

    def leave_in_process(self, reason: str) -> None:
        """Stops saving and restoring the attributes.

        Args:
            reason: Completes the sentence "Umbel does not save it …".
        """
        self._obstacle = self._obstacle or reason

    def read(self) -> bytes:
        values = {path: table.get(name, ABSENT) for path, table, name in self._places(self._initial)}
        plain = {path: value for path, value in values.items() if value is ABSENT or mark(value) is value}
        return pickle.dumps(plain) if plain and not self._obstacle else b""

    def write(self, data: bytes) -> None:
        values = self._initial | (stored_pickles.load(io.BytesIO(data)) if data else {})
        for path, table, name in self._places(() if self._obstacle else values):
            self._initial.setdefault(path, table.pop(name, ABSENT))
            if values[path] is not ABSENT:
                table[name] = values[path]

    @contextlib.contextmanager
    def training(self, state: dict[str, Any], ctx: Context, user: object = None) -> Iterator[None]:
        if call_of(ctx).dp_sgd is not None or ctx.world_size > 1:  # they are computed without noise, or differ by rank
            self.leave_in_process("under DP-SGD or with several ranks")
        with super().training(state, ctx, user):
            before = self._marks()
            first = self._last is None and self._key not in state
            between = changes(self._last or before, before) if user is None else {}
            names = [n for n, (_, new) in between.items() if isinstance(new, NUMBERS) and n not in self._initial]
            if names:
                self._tell(names, "because it was changed between two trainings", ctx)
            try:
                yield
            finally:  # an attempt that fails has to be taken back too
                self._last = self._marks()
                self._note(changes(before, self._last), first, ctx)

    def _note(self, changed: dict[str, tuple[Any, Any]], first: bool, ctx: Context) -> None:
        objects = [name for name, pair in changed.items() if ObjectMark in map(type, pair)]
        numbers = [name for name, (_, new) in changed.items() if isinstance(new, NUMBERS)]
        flags = [name for name in numbers if isinstance(changed[name][1], bool)]
        if objects:
            self.leave_in_process(f"because {objects[0].lstrip('.')}, which is not a number, has changed")
        elif flags and first:
            self.leave_in_process(f"because the flag {flags[0].lstrip('.')} may track what this process has set up")
        if not self._obstacle:
            self._initial = {name: old for name, (old, _) in changed.items()} | self._initial
            return
        lost = [name for name in numbers if not (objects and name in flags)]  # a new process sets up both again
        lost = [*self._initial, *lost, *(name for name in objects if is_updated_tensor(*changed[name]))]
        if lost:
            self._tell(lost, self._obstacle, ctx)

    def _tell(self, paths: list[str], reason: str, ctx: Context) -> None:
        names = [path.lstrip(".") for path in dict.fromkeys(paths)]
        more = f" and {len(names) - 1} more" if names[1:] else ""
        text = f"Umbel does not save the attribute {names[0]}{more} {reason}; if the training depends on it, "
        call_of(ctx).report.add(Remark(f"attribute {names[0]}", text + self._remedy(names)))

    def _places(self, paths: Collection[str]) -> Iterator[tuple[str, dict[str, Any], str]]:
        for path in sorted(paths):
            owner, _, name = path.rpartition(".")
            if owner in self._owners and path not in self._ignored:
                yield path, vars(self._owners[owner]), name

    def _marks(self) -> dict[str, Any]:
        """Returns a change marker for each attribute, by path. Non-persistent buffers count as attributes."""
        marks = {}
        for prefix, owner in self._owners.items():
            own = vars(owner)
            buffers = {name: own["_buffers"].get(name) for name in own.get("_non_persistent_buffers_set", ())}
            for name, value in (own | buffers).items():
                if name not in self._ignored:
                    path = f"{prefix}.{name}"
                    if path not in self._ignored:
                        marks[path] = mark(value)
        return marks
