"""Finds the variables in which a script may keep something for its `train`, in its own file and in its other ones."""

import contextlib
import inspect
import sys
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from umbel.errors import is_library

LARGEST = 100  # items of a list or dict that is searched; a larger one holds data
FRAMEWORKS = ("umbel", "torch", "jax", "keras", "transformers", "lightning", "pytorch_lightning")
IMMUTABLE = (int, float, str, tuple, type(None))  # two variables with the same such object are still independent


class ScriptVariable(NamedTuple):
    """A variable of the script: its value, and a function that sets it."""

    value: Any
    assign: Callable[[Any], None]


class ScriptScope:
    """The variables that `train` can reach: its globals, its closure, the attributes of the object whose method it is,
    and the globals of the user's files that these lead to.

    Args:
        beside: More of the script's functions or objects, whose files count too.

    Attributes:
        owner: The object whose method `train` is, or else `train` itself.
    """

    def __init__(self, train: Any, *beside: object) -> None:
        self._train = train
        self._beside = beside
        self._keywords = list[dict[str, Any]]()
        while isinstance(train, partial):
            self._keywords.append(train.keywords)
            train = train.func
        function = inspect.unwrap(train)
        self.owner = getattr(train, "__self__", getattr(function, "__self__", function))
        if callable(function) and not inspect.isroutine(function):
            function = inspect.unwrap(type(function).__call__)
        self._function = function
        self._globals = getattr(function, "__globals__", {})

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickles only the constructor's arguments, because a client must be picklable and module globals are not."""
        return type(self), (self._train, *self._beside)

    def defines(self, kind: type) -> bool:
        """Whether a class is from one of the script's files."""
        return kind.__module__ == self._globals.get("__name__") or kind.__module__ in self._other_files

    def variables(self, opens: Callable[[Any], bool]) -> dict[str, ScriptVariable]:
        """Returns them by names that are the same in each process. If ``opens`` is true of a value, its items or
        attributes are added."""
        found = dict(self._own(opens(self.owner)))
        known = {id(variable.value) for variable in found.values()}
        for prefix, table in (*(("train", given) for given in self._keywords), *self._other_files.items()):
            for name, variable in _entries(f"{prefix}.", table):
                if issubclass(type(variable.value), IMMUTABLE) or id(variable.value) not in known:
                    known.add(id(variable.value))
                    found[name] = variable
        for name, (value, _) in list(found.items()):
            if value is not self.owner and opens(value):
                found.update(_parts(name, value))
        return found

    def _own(self, with_owner: bool) -> Iterator[tuple[str, ScriptVariable]]:
        yield from _entries("", self._globals)
        if with_owner:
            yield from _parts("self", self.owner)
        for place, cell in enumerate(getattr(self._function, "__closure__", None) or ()):
            with contextlib.suppress(ValueError):  # the cell is empty
                variable = ScriptVariable(cell.cell_contents, partial(setattr, cell, "cell_contents"))
                yield self._function.__code__.co_freevars[place], variable

    @cached_property
    def _other_files(self) -> dict[str, dict[str, Any]]:
        """The globals of each file, by the name of its module."""
        files = {}
        seen = {id(self._globals)}
        waiting = [self.owner, *self._beside, *(variable.value for _, variable in self._own(True))]
        waiting += [value for given in self._keywords for value in given.values()]
        while waiting:
            table = _home(waiting.pop())
            if table and id(table) not in seen:
                seen.add(id(table))
                if self._is_users(table):
                    files[table["__name__"]] = table
                    waiting += table.values()
        return dict(sorted(files.items()))

    def _is_users(self, table: dict[str, Any]) -> bool:
        """Returns whether these module globals belong to the user's code.

        An installed package is the user's only if ``train`` is a part of it.
        """
        package, own = (str(file.get("__name__")).partition(".")[0] for file in (table, self._globals))
        if package in FRAMEWORKS or "__name__" not in table:
            return False
        place = table.get("__file__") or next(iter(table.get("__path__", ())), None)  # a folder without __init__.py
        return package == own or (isinstance(place, str) and not is_library(place))


def script_variables(train: Any, wanted: Callable[[Any], bool]) -> dict[str, ScriptVariable]:
    """Returns the variables of a `ScriptScope` that have a ``wanted`` value, also those in its lists and dicts."""
    scope = ScriptScope(train)
    found = scope.variables(lambda held: held is scope.owner or (type(held) in (dict, list) and not wanted(held)))
    return {name: variable for name, variable in found.items() if wanted(variable.value)}


def attributes_of(value: object) -> dict[str, Any]:
    """Returns an object's ``__dict__``, or an empty one. It does not run a `__getattr__`, which may raise anything."""
    try:
        attributes = object.__getattribute__(value, "__dict__")
    except AttributeError, TypeError:
        return {}
    return attributes if isinstance(attributes, dict) else {}


def _home(value: Any) -> dict[str, Any] | None:
    """Returns the globals of a module, or of the one that defines a function, a class or an object's class."""
    kind = type(value)  # `isinstance` would run the code of a lazy proxy
    if kind is partial:
        return _home(value.func)
    if kind is not ModuleType:
        named = value if issubclass(kind, (type, FunctionType, MethodType)) else kind
        value = sys.modules.get(str(getattr(named, "__module__", "")))
    return vars(value) if type(value) is ModuleType else None


def _entries(prefix: str, table: dict[str, Any]) -> Iterator[tuple[str, ScriptVariable]]:
    for name, value in list(table.items()):
        if not str(name).startswith("__"):
            yield f"{prefix}{name}", ScriptVariable(value, partial(table.__setitem__, name))


def _parts(name: str, held: Any) -> Iterator[tuple[str, ScriptVariable]]:
    if not isinstance(held, dict | list):
        yield from _entries(f"{name}.", attributes_of(held))
    elif len(held) <= LARGEST:
        for key, value in held.items() if isinstance(held, dict) else enumerate(held):
            if isinstance(key, str | int | tuple):
                yield f"{name}[{key!r}]", ScriptVariable(value, partial(held.__setitem__, key))
