"""What a site says about one table: how it is read, and what jobs may do with it."""

from __future__ import annotations

import io
from collections.abc import Iterable, Mapping
from typing import Any, Literal

from pydantic import BaseModel, ConfigDict, Field, field_validator
from pydantic.alias_generators import to_camel

from umbel.analytics.tables.columns import DeclaredColumn, columns_of, key
from umbel.analytics.tables.errors import TableError


class TableSettings(BaseModel):
    """How a table is read, and what jobs may do with it. What is not set is detected from the file."""

    model_config = ConfigDict(extra="forbid", frozen=True, alias_generator=to_camel, populate_by_name=True)

    columns: list[str] | None = Field(None, description="The columns on offer. A job that declares another is refused.")
    local_names: dict[str, str] = Field(
        default_factory=dict, description="The name in the file, for each column that jobs know by another name."
    )
    names: list[str] | None = Field(
        None, min_length=1, description="The names of all columns, in order, for a file without a header."
    )
    format: Literal["csv", "tsv", "parquet", "xlsx"] | None = Field(
        None, description="The file's format. By default its content decides."
    )
    delimiter: str | None = Field(None, description="The character between the cells of a text file, or `tab`.")
    decimal: Literal[".", ","] | None = Field(None, description="The decimal mark of numbers that are stored as text.")
    date_order: Literal["DayFirst", "MonthFirst"] | None = Field(
        None,
        description="How to read a date like 03/04/2020. By default, a date like 25/04/2020 in its column decides.",
    )
    encoding: str | None = Field(
        None, description="The encoding of a text file. UTF-8, UTF-16 and Windows-1252 are detected."
    )
    sheet: str | None = Field(
        None, description="The sheet of a workbook. By default it is the only one that has the columns."
    )
    allow_trees: bool = Field(
        False, description="Whether jobs may train boosted trees, whose sums often reveal single rows to the hub."
    )

    @field_validator("delimiter")
    @classmethod
    def _one_character(cls, given: str | None) -> str | None:
        given = "\t" if given in ("tab", "\\t") else given
        if given is not None and (len(given) != 1 or not given.isascii() or given in '"\r\n\0'):
            raise ValueError("must be one character such as `;`, or `tab`")
        return given

    @field_validator("encoding")
    @classmethod
    def _known_encoding(cls, given: str | None) -> str | None:
        try:
            io.TextIOWrapper(io.BytesIO(), given or "utf-8")
        except LookupError:
            raise ValueError("must be an encoding such as utf-8, cp1250 or shift_jis") from None
        return given

    def local_name(self, column: DeclaredColumn) -> str:
        renamed = {key(offered): local for offered, local in self.local_names.items()}
        return renamed.get(key(column.source), column.source)

    def check_offered(self, columns: Iterable[DeclaredColumn]) -> None:
        """A computed column can use only declared columns, so it is enough to check those that are read."""
        if self.columns is None:
            return
        offered = {key(name) for name in self.columns}
        sources = dict.fromkeys(column.source for column in columns if not column.compute)
        if refused := ", ".join(source for source in sources if key(source) not in offered):
            text = f"this silo does not offer {refused}; it offers {', '.join(self.columns) or 'no column'}"
            raise TableError("ColumnNotOffered", text, refused)

    def check_trees(self) -> None:
        if not self.allow_trees:
            text = "this silo does not allow trees on its table; its administrator can set `allowTrees: true`"
            raise TableError("TreesNotAllowed", text, "the site must set allowTrees")

    def refusal(self, analysis: Mapping[str, Any]) -> str | None:
        """Returns why the site does not allow an analysis, or None. ``analysis``: spec.analysis as plain JSON."""
        try:
            self.check_offered(columns_of(analysis.get("columns") or {}).values())
            if any(step.get("trees") is not None for step in analysis.get("steps") or ()):
                self.check_trees()
        except TableError as error:
            return error.text
        return None
