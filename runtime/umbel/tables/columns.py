"""The columns that an analysis declares, and the rule by which two names are the same."""

import unicodedata
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from umbel.manifest.fields.analysis import level_names

Label = str | int | float | bool
FULL_WIDTH = {code: code - 0xFEE0 for code in range(0xFF01, 0xFF5F)}  # not NFKC, which turns 10² into 102
CHARACTER_FOLDING = {**FULL_WIDTH, 0: None, 0x200B: None, 0xFEFF: None}  # also drops invisible characters


@dataclass(frozen=True)
class DeclaredColumn:
    """One entry of spec.analysis.columns, as the reader of a table needs it.

    ``source`` is the name under which the silos offer the column, and ``declared`` is its `levels`. With ``other``, any
    other value counts as one more level instead of being an error. A column with ``compute`` is not read from the file.
    """

    name: str
    source: str
    missing: tuple[Label, ...] = ()
    declared: tuple[Label, ...] = ()
    above: float | None = None
    other: bool = False
    cuts: tuple[float, ...] = ()
    labels: tuple[Label, ...] = ()
    date: bool = False
    compute: str | None = None

    @cached_property
    def group_names(self) -> tuple[Label, ...]:
        """The name of each declared level, or of each group of numbers. Those with one name are merged."""
        return level_names(self.declared, self.other, self.above, self.cuts, self.labels)

    @property
    def levels(self) -> tuple[Label, ...] | None:
        """What the values 0, 1, … of the column stand for; None for a column of numbers or dates."""
        return (tuple(dict.fromkeys(self.group_names)) if self.labels else self.group_names) or None


def columns_of(declared: Mapping[str, Mapping[str, Any] | None]) -> dict[str, DeclaredColumn]:
    """Parses spec.analysis.columns from plain JSON."""
    return {name: _parse_column(name, fields or {}) for name, fields in declared.items()}


def _parse_column(name: str, fields: Mapping[str, Any]) -> DeclaredColumn:
    return DeclaredColumn(
        name=name,
        source=fields.get("from") or name,
        missing=tuple(fields.get("missing") or ()),
        declared=tuple(fields.get("levels") or ()),
        above=fields.get("above"),
        other=bool(fields.get("other")),
        cuts=tuple(fields.get("cuts") or ()),
        labels=tuple(fields.get("labels") or ()),
        date=bool(fields.get("date")),
        compute=fields.get("compute"),
    )


def tidy(text: str) -> str:
    """Returns a cell without padding, and with one form of each space, accent and full-width letter."""
    if text.isascii() and text.isprintable() and " " not in text and '"' not in text:
        return text
    text = " ".join(unicodedata.normalize("NFC", text).translate(CHARACTER_FOLDING).split())
    return text[1:-1].strip() if len(text) > 1 and text[0] == text[-1] == '"' else text


def key(name: str) -> str:
    """Returns what is compared of a column's name: `Body Mass` is `body_mass`."""
    return tidy(name).casefold().replace(" ", "_")
