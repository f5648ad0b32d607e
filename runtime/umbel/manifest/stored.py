"""What a cluster stores of a YAML file, and where that differs from what a local command reads.

kubectl and Helm read YAML with a library of Go, and send JSON. On that way `Y` becomes true, `1.0` becomes 1, and the
keys of every mapping are sorted. Local commands keep the values that they have always read, and warn of the difference.
"""

import contextlib
import math
import re
import sys
from collections.abc import Iterator, Mapping
from decimal import Decimal
from pathlib import Path
from typing import Any

import yaml

from umbel.manifest import document
from umbel.manifest.errors import Fault, path_of
from umbel.manifest.yaml_io import MERGE, Loader, UniqueKeyLoader, scalar

Location = tuple[str | int, ...]

PLAIN = "tag:umbel.dev,2026:plain"  # of a scalar that has neither quotes nor a tag
WORDS: dict[str, Any] = {
    **dict.fromkeys(("y", "Y", "yes", "Yes", "YES", "on", "On", "ON", "true", "True", "TRUE"), True),
    **dict.fromkeys(("n", "N", "no", "No", "NO", "off", "Off", "OFF", "false", "False", "FALSE"), False),
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
}
INTEGERS = {16: "0[xX]([0-9a-fA-F]+)", 8: "0[oO]?([0-7]+)", 2: "0[bB]([01]+)", 10: "([1-9][0-9]*|0)"}
FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
LEADING_ZERO = re.compile(r"[-+]?0[0-9][0-9_.]*")
ADVICE = "specify a YAML file"


class _JsonLoader(UniqueKeyLoader):
    """A loader that returns values as kubectl's JSON has them, and mappings sorted by key."""

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        if kind is yaml.ScalarNode and implicit[0] and value != "<<":
            return PLAIN
        return super().resolve(kind, value, implicit)

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        found = super().construct_mapping(node, deep)
        named = {key if isinstance(key, str) else scalar(key): value for key, value in found.items()}
        return {key: named[key] for key in sorted(named)}


_JsonLoader.add_constructor(PLAIN, lambda _, node: _plain_scalar(node.value))


class ClusterLoader(_JsonLoader):
    """A loader that returns what the API server would store.

    In YAML, a mapping's own keys win over those that `<<` merges into it. For kubectl and Helm, the later one wins.
    """

    def flatten_mapping(self, node: yaml.MappingNode) -> None:
        place = next((number for number, (key, _) in enumerate(node.value) if key.tag == MERGE), 0)
        earlier = node.value[:place]
        node.value = node.value[place:]
        super().flatten_mapping(node)
        node.value = earlier + node.value


def as_stored(path: Path) -> Any:
    """Returns what the API server would store of a manifest, or Helm of a site file. Raises JobError."""
    return document.read(path, ADVICE, ClusterLoader)


def changes(path: Path) -> list[Fault]:
    """Returns the keys and values of a valid file that change on their way into a cluster. Raises JobError."""
    local, converted = (document.read(path, ADVICE, loader) for loader in (Loader, _JsonLoader))
    return [*_changes(local, converted, (), set()), *_lost_in_merges(converted, as_stored(path), (), set())]


def warn_of_changes(path: Path) -> None:
    """Prints the `changes` of a valid file to stderr."""
    for change in changes(path):
        print(f"umbel: warning: {change}", file=sys.stderr)


def codes_with_leading_zeros(path: Path) -> Iterator[Fault]:
    """Yields the levels and missing values of an analysis that are written like 010, which YAML reads as 8."""
    spec = document.read(path, ADVICE, _CodeLoader)["spec"]
    for name, column in (spec["analysis"].get("columns") or {}).items():
        for field in ("levels", "missing", "labels", "cuts"):
            for number, code in enumerate((column or {}).get(field) or ()):
                if isinstance(code, _Code):
                    place = path_of(("spec", "analysis", "columns", name, field, number))
                    fault = f"{code} begins with a zero, so YAML reads it as another value"
                    yield Fault(place, fault, f"write '{code}' in quotes, or remove the zero")


def changed_arguments(path: Path) -> Iterator[Fault]:
    """Yields the arguments of a script that YAML reads as a number which is written otherwise, like 007 and 1.0."""
    args = document.read(path, ADVICE, _ArgumentLoader)["spec"]["app"]["args"]
    for number, word in enumerate(args):
        if isinstance(word, _Code):
            yield Fault(f"spec.app.args[{number}]", f"{word} would not reach the script as it is", "put it in quotes")


class _Code(str):
    """A number as it is written."""

    __slots__ = ()


class _CodeLoader(Loader):
    """A YAML loader that keeps the text of each number with a leading zero."""

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        value = super().construct_object(node, deep)
        return _Code(node.value) if isinstance(value, int | float) and LEADING_ZERO.fullmatch(node.value) else value


class _ArgumentLoader(Loader):
    """A YAML loader that keeps the text of each number but a plain integer."""

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        value = super().construct_object(node, deep)
        is_changed = type(value) is float or (type(value) is int and str(value) != node.value)
        return _Code(node.value) if is_changed else value


def _plain_scalar(text: str) -> Any:
    if text in WORDS:
        return WORDS[text]
    if text[0] not in "+-.0123456789":
        return text
    digits = text.replace("_", "")
    for base, pattern in INTEGERS.items():
        match = re.fullmatch(f"[-+]?{pattern}", digits)
        if match:
            number = int(match[1], base) * (-1 if digits[0] == "-" else 1)
            if -(2**63) <= number < 2**63:
                return number
    if FLOAT.fullmatch(digits):
        with contextlib.suppress(ValueError):  # after a leading dot, an underscore has to be between two digits
            real = float(text if text[0] == "." else digits)
            if math.isfinite(real):
                return int(Decimal(repr(real))) if real.is_integer() and abs(real) < 2**63 else real
    return text


def _changes(local: Any, stored: Any, location: Location, seen: set[int]) -> Iterator[Fault]:
    """Yields a fault for each place where the stored document differs from the local one.

    Args:
        seen: The ids of the containers that were already compared, since a YAML alias repeats a container.
    """
    if not isinstance(local, Mapping | list):
        yield from _changed_scalar(local, stored, location)
    elif id(local) not in seen:
        seen.add(id(local))
        for key, value in local.items() if isinstance(local, Mapping) else enumerate(local):
            if isinstance(local, list) or key in stored:
                yield from _changes(value, stored[key], (*location, key), seen)
            elif isinstance(key, str):
                fault = f"kubectl and Helm read the key {key} as {scalar(_plain_scalar(key))}"
                yield Fault(path_of(location), fault, f"write '{key}' in quotes")


def _lost_in_merges(meant: Any, stored: Any, location: Location, seen: set[int]) -> Iterator[Fault]:
    """Yields the values that a later `<<` replaces in a cluster."""
    if _outline(meant) != _outline(stored):
        fault = "kubectl and Helm replace this value with the one that a later << merges in"
        yield Fault(path_of(location), fault, "make << the first key of its mapping")
    elif isinstance(meant, Mapping | list) and id(meant) not in seen:
        seen.add(id(meant))
        for key, value in meant.items() if isinstance(meant, Mapping) else enumerate(meant):
            yield from _lost_in_merges(value, stored[key], (*location, key), seen)


def _outline(value: Any) -> object:
    """Returns a mapping's keys, a list's length, or a scalar's text."""
    if isinstance(value, Mapping):
        return set(value)
    return len(value) if isinstance(value, list) else repr(value)


def _changed_scalar(local: Any, stored: Any, location: Location) -> Iterator[Fault]:
    if local is None and isinstance(location[-1], str) and _is_config(location[:-1]):
        fault = "is null, so `kubectl apply` drops the key"
        yield Fault(path_of(location), fault, "write another value, such as false, or apply with --server-side")
    elif isinstance(local, str) and local != stored:
        fault = f"{local} is text here, but kubectl and Helm read it as {scalar(stored)}"
        yield Fault(path_of(location), fault, f"write '{local}' in quotes, or {scalar(stored)}")
    elif isinstance(local, int | float) and isinstance(stored, str):
        yield Fault(path_of(location), f"kubectl and Helm read {stored} as text", f"write {scalar(local)}")
    elif isinstance(local, float) and isinstance(stored, int) and _is_config(location):
        fault = f"{local!r} becomes the integer {stored}, because Kubernetes does not tell the two apart"
        yield Fault(path_of(location), fault, f"write {stored}, and call float() in your code where the type matters")


def _is_config(location: Location) -> bool:
    """Whether the place is within the user's own settings. Every other field has a declared type, to which a changed
    value is converted back."""
    return location[:3] == ("spec", "app", "config") or (*location[:2], *location[3:4]) == ("spec", "silos", "config")
