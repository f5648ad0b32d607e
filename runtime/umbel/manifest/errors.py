"""Error messages for manifests. Each names the field, the fault and the remedy."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from difflib import get_close_matches

from umbel.errors import UmbelError

SHOWN = 48  # characters of a bad value that an error repeats


@dataclass(frozen=True, slots=True)
class Fault:
    """One error in a manifest, with its remedy.

    Attributes:
        field: A path such as ``spec.silos[2].name``, or the name of the file.
        is_unknown: Whether this release lacks the field.
    """

    field: str
    fault: str
    remedy: str
    is_unknown: bool = False

    def __str__(self) -> str:
        return f"{self.field}: {self.fault}; {self.remedy}"


class JobError(UmbelError, ValueError):
    """The manifest is invalid. The text has one line for each fault."""

    def __init__(self, faults: Iterable[Fault]) -> None:
        self.faults = tuple(faults)
        super().__init__(self.faults)

    def __str__(self) -> str:
        return "\n".join(map(str, self.faults))

    @property
    def unknown_fields(self) -> list[str]:
        return [fault.field for fault in self.faults if fault.is_unknown]


def path_of(location: Iterable[str | int]) -> str:
    """Returns ``("spec", "silos", 2, "name")`` as ``spec.silos[2].name``. Keys with dots or slashes get brackets
    too."""
    path = ""
    for step in location:
        if isinstance(step, int) or not step.replace("_", "a").replace("-", "a").isalnum():
            path += f"[{step if isinstance(step, int) or step.isprintable() else shown(step)}]"
        else:
            path += f".{step}" if path else step
    return path or "the manifest"


def shown(value: object) -> str:
    """Returns a value as error messages quote it: short and on one line. For a list or mapping, only its kind is
    named.
    """
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int) and value.bit_length() > 128:
        return "a number of more than 38 digits"
    if value is None or isinstance(value, dict | list | tuple | set | bytes):
        return kind(value)
    if isinstance(value, float) and value.is_integer() and abs(value) < 2**53:
        value = int(value)
    text = repr(value) if isinstance(value, str) else str(value)
    return text if len(text) <= SHOWN else text[: SHOWN - 1] + "…"


def kind(value: object) -> str:
    """Returns the kind of a YAML value, like ``a number``."""
    match value:
        case None:
            return "nothing (null)"
        case bool():
            return "a boolean"
        case int() | float():
            return "a number"
        case str():
            return "a string"
        case dict():
            return "a mapping"
        case list() | tuple():
            return "a list"
    return f"a value of YAML's type {type(value).__name__}"


def nearest(name: str, known: Sequence[str]) -> str:
    """Returns the remedy for an unknown word: the known word that was probably meant, or else all of them."""
    lowered = {word.lower(): word for word in known}
    close = get_close_matches(name.lower(), list(lowered), n=1)
    return f"did you mean {lowered[close[0]]}?" if close else f"use one of {', '.join(known)}"
