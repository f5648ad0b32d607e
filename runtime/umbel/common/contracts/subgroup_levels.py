"""The limits and labels of spec.results.subgroups."""

from collections.abc import Iterable, Mapping, Sequence

MAX_VARIABLES = 4
MAX_LEVELS = 24  # of all variables together
MISSING = "missing"

Subgroups = Mapping[str, Sequence[str]]  # the levels of each variable


def with_missing(declared: Subgroups | None) -> dict[str, list[str]]:
    """Returns all levels in the order in which they are merged. Variables are sorted, as Kubernetes stores them."""
    return {variable: [*levels, MISSING] for variable, levels in sorted((declared or {}).items())}


def label_row(variable: str, levels: Iterable[str]) -> str:
    """Returns a label such as ``sex=male+missing``."""
    return f"{variable}={'+'.join(levels)}"


def describe_subgroups(declared: Subgroups) -> str:
    return "; ".join(f"{variable} ({', '.join(levels)})" for variable, levels in sorted(declared.items()))
