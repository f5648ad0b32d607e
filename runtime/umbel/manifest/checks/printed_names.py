"""Refuses control characters in the names that label results, since those are printed on terminals."""

import re
from collections.abc import Iterator, Mapping

from umbel.manifest.errors import Fault, shown
from umbel.manifest.fields.job import Spec

CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]")
CONTROL_BESIDES_SPACE = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")


def refusals(spec: Spec) -> Iterator[Fault]:
    parts = (
        ("spec.results.subgroups", spec.results.subgroups, CONTROL),
        ("spec.data.classes", spec.data and spec.data.classes, CONTROL),
        # A formula, or a column's title in a workbook, may have several lines.
        ("spec.analysis", spec.analysis and spec.analysis.model_dump(), CONTROL_BESIDES_SPACE),
    )
    for field, value, forbidden in parts:
        for text in filter(forbidden.search, _texts_in(value)):
            yield Fault(field, f"{shown(text)} has a line break or another control character", "remove it")


def _texts_in(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping | list | tuple):
        for inner in value.items() if isinstance(value, Mapping) else value:
            yield from _texts_in(inner)
