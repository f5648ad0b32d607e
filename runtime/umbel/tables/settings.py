"""What a site says about one table: how it is read, and what jobs may do with it."""

import contextlib
import io
import re
import zoneinfo
from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Any, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, field_validator, model_validator
from pydantic.alias_generators import to_camel

from umbel.manifest.fields.analysis import Level
from umbel.manifest.fields.scalars import Real
from umbel.tables.columns import DeclaredColumn, columns_of, key
from umbel.tables.errors import TableError

Code = Annotated[Level, Field(description="A number or text.")]


class LocalValues(BaseModel):
    """The mapping from a site's own codes or unit in one column to those of the study."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    codes: dict[str, Code] | None = Field(
        None, min_length=1, description="The study's value for each code in the file. Any other code is an error."
    )
    factor: Real = Field(1.0, description="Converts the unit: the study's value is factor × the file's value + offset.")
    offset: Real = Field(0.0, description="Added after the factor is applied.")
    missing: list[Code] | None = Field(None, description="The file's own codes for a missing value.")

    @field_validator("codes", mode="before")
    @classmethod
    def _codes_as_text(cls, given: Any) -> Any:
        if not isinstance(given, Mapping):
            return given
        if any(code is None or isinstance(code, bool) for code in given):
            raise ValueError("must have codes like yes, no, true and null in quotes")
        return {str(code): value for code, value in given.items()}

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.codes and self.converts_unit:
            raise ValueError("must have either codes, or factor and offset")
        if not self.factor:
            raise ValueError("must have a factor other than 0")
        if any(str(code) in (self.codes or ()) for code in self.missing or ()):
            raise ValueError("must not have the same code in both codes and missing")
        return self

    @property
    def converts_unit(self) -> bool:
        return (self.factor, self.offset) != (1, 0)

    def in_words(self) -> Iterator[str]:
        yield from (f"{code} becomes {value}" for code, value in (self.codes or {}).items())
        yield from (f"{code} is missing" for code in self.missing or ())
        if self.factor != 1:
            yield f"multiplied by {self.factor:.15g}"
        if self.offset:
            yield f"{self.offset:.15g} is added"


class TableSettings(BaseModel):
    """How a table is read, and what jobs may do with it. What is not set is detected from the file."""

    model_config = ConfigDict(extra="forbid", frozen=True, alias_generator=to_camel, populate_by_name=True)

    columns: list[str] | None = Field(None, description="The columns on offer. A job that declares another is refused.")
    local_names: dict[str, str] = Field(
        default_factory=dict, description="The name in the file, for each column that jobs know by another name."
    )
    local_values: dict[str, LocalValues] | None = Field(
        None, description="The file's own codes or unit, for each column in which they differ from the study's."
    )
    not_collected: list[str] | None = Field(
        None, description="The study's columns that this silo never recorded. It sits out the steps that use them."
    )
    names: list[str] | None = Field(
        None, min_length=1, description="The names of all columns, in order, for a file without a header."
    )
    format: Literal["csv", "tsv", "parquet", "xlsx"] | None = Field(
        None, description="The file's format. By default its content decides."
    )
    delimiter: str | None = Field(None, description="The character between the cells of a text file, or `tab`.")
    escape: Literal["backslash"] | None = Field(
        None,
        description='For a text file that writes a quote within a value as `\\"`, as Spark does. Default: as `""`.',
    )
    decimal: Literal[".", ","] | None = Field(None, description="The decimal mark of numbers that are stored as text.")
    date_order: Literal["DayFirst", "MonthFirst"] | None = Field(
        None,
        description="How to read a date like 03/04/2020. By default, a date like 25/04/2020 in its column decides.",
    )
    date_format: str | None = Field(
        None,
        description="The format of all dates that are text or plain numbers, like %d%m%Y. By default it is detected.",
    )
    time_zone: str | None = Field(
        None,
        description="The zone, like Europe/Berlin, in which timestamps that have a zone or an offset get their days. "
        "A job that reads such timestamps as dates needs it.",
    )
    encoding: str | None = Field(
        None, description="The encoding of a text file, like cp1252 or utf-16. Default: utf-8."
    )
    sheet: str | None = Field(
        None, description="The sheet of a workbook. By default it is the only one that has the columns."
    )
    last_row: int | None = Field(
        None, ge=1, strict=True, description="The number of the row with the last record. The rows below are ignored."
    )
    all_records: bool | None = Field(
        None, description="Whether to read rows as records even if they look like totals, other statistics or notes."
    )
    allow_trees: bool = Field(
        False, description="Whether jobs may train boosted trees, whose sums often reveal single rows to the hub."
    )
    allow_rounded_results: bool | None = Field(
        None, description="Whether analyses may have rounded results. Default: true."
    )
    allow_exact_results: bool | None = Field(
        None,
        description="Whether analyses may have `results: Exact`, which only hides small counts. Readers can often "
        "compute one patient's values from such results. Default: false.",
    )
    person: str | None = Field(
        None,
        min_length=1,
        description="The file's column that identifies a person, if one can have several rows. Analyses then count "
        "persons, and must have rounded results. A preparation's scaling and class counts count persons too. "
        "Default: each row counts as a person.",
    )

    @field_validator("delimiter")
    @classmethod
    def _one_character(cls, given: str | None) -> str | None:
        given = "\t" if given in ("tab", "\\t") else given
        if given is not None and (len(given) != 1 or not given.isascii() or given in '"\r\n\0'):
            raise ValueError("must be one character such as `;`, or `tab`")
        return given

    @field_validator("date_format")
    @classmethod
    def _whole_date(cls, given: str | None) -> str | None:
        """Validates that a date format has a year, a month and a day.

        A year of two digits is refused, because its century would be a guess.
        """
        parts = re.sub("[bB]", "m", "".join(re.findall("%(.?)", given or "")))
        if given is not None and (len({*parts}) < len(parts) or not {*"Ymd"} <= {*parts} <= {*"YmdHIMSfpzaA"}):
            raise ValueError("must have %Y, %d and one of %m, %b and %B, each once, like %d%m%Y")
        return given

    @field_validator("time_zone")
    @classmethod
    def _known_zone(cls, given: str | None) -> str | None:
        """Validates a time zone name.

        The name ``localtime`` is refused, because it means another zone in a job's container.
        """
        if given is None:
            return None
        with contextlib.suppress(zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
            if given != "localtime":
                return zoneinfo.ZoneInfo(given).key
        raise ValueError("must be a time zone like Europe/Berlin or UTC; if it is one, install the package tzdata")

    @field_validator("encoding")
    @classmethod
    def _known_encoding(cls, given: str | None) -> str | None:
        try:
            io.TextIOWrapper(io.BytesIO(), given or "utf-8")
        except LookupError:
            raise ValueError("must be an encoding such as utf-8, cp1250 or shift_jis") from None
        return given

    @model_validator(mode="after")
    def _values_of_offered_columns(self) -> Self:
        """Validates that ``localValues`` names only offered columns.

        A mapping under a wrong name would leave a column in the wrong unit, and nobody would notice.
        """
        renamed = {*map(key, self.local_names.values())} - {*map(key, self.local_names)}
        for name in self.local_values or ():
            if key(name) in renamed if self.columns is None else key(name) not in map(key, self.columns):
                raise ValueError(
                    f"localValues has {name}, which this silo does not offer; use the column name that jobs use"
                )
        return self

    @model_validator(mode="after")
    def _person_stays_private(self) -> Self:
        if self.person and any(map(self._is_person, columns_of(dict.fromkeys(self.columns or ())).values())):
            raise ValueError(f"person is {self.person}, which is offered to jobs; remove it from columns")
        return self

    def _is_person(self, column: DeclaredColumn) -> bool:
        return self.person is not None and not column.compute and key(self.local_name(column)) == key(self.person)

    def for_client(
        self, analysis: Mapping[str, Any] | None, preparation: Mapping[str, Any] | None = None
    ) -> dict[str, Any]:
        """Returns the settings as JSON, without those that do not bind this job: an older client would refuse them."""
        unused = set() if counts_persons(analysis, preparation) else {"person"}
        is_rounded = (analysis or {}).get("results") == "Rounded"
        if not is_rounded:
            unused.add("allow_rounded_results")
        if is_rounded or analysis is None or not self.allow_exact_results:
            unused.add("allow_exact_results")
        return self.model_dump(mode="json", by_alias=True, exclude_defaults=True, exclude=unused)

    @property
    def facts(self) -> dict[str, str]:
        return {"last row": f"{self.last_row}, as `lastRow` says"} if self.last_row else {}

    def local_name(self, column: DeclaredColumn) -> str:
        renamed = {key(offered): local for offered, local in self.local_names.items()}
        return renamed.get(key(column.source), column.source)

    def lacks(self, source: str) -> bool:
        return key(source) in map(key, self.not_collected or ())

    def values_of(self, column: DeclaredColumn) -> LocalValues | None:
        return {key(name): values for name, values in (self.local_values or {}).items()}.get(key(column.source))

    def mappings(self) -> Iterator[str]:
        """Yields a line for each column that the site renames, recodes, converts or lacks."""
        for source, column in columns_of(dict.fromkeys([*self.local_names, *(self.local_values or ())])).items():
            name = self.local_name(column)
            values = self.values_of(column)
            descriptions = ([f"read from {name}"] if name != source else []) + [*(values.in_words() if values else ())]
            if descriptions:
                yield f"{source}: {'; '.join(descriptions)}"
        yield from (f"{source}: not collected" for source in self.not_collected or ())

    def check_offered(self, columns: Iterable[DeclaredColumn]) -> None:
        """Checks that the site offers every column that a job reads.

        A computed column can use only declared columns, so it is enough to check the columns that are read.

        Raises:
            TableError: The job reads the person identifier, or a column that is not offered.
        """
        columns = list(columns)
        named = next((column.source for column in columns if self._is_person(column)), None)
        if named:
            raise TableError("ColumnNotOffered", f"{named} identifies a person, so no job may use it", columns=[named])
        if self.columns is None:
            return
        offered = {key(name) for name in (*self.columns, *(self.not_collected or ()))}
        sources = dict.fromkeys(column.source for column in columns if not column.compute)
        refused = [source for source in sources if key(source) not in offered]
        if refused:
            text = f"this silo does not offer {', '.join(refused)}; it offers {', '.join(self.columns) or 'no column'}"
            raise TableError("ColumnNotOffered", text, columns=refused)

    def check_last_row(self, header: int) -> None:
        if self.last_row and self.last_row <= header:
            text = f"`lastRow` is {self.last_row}, but the header is row {header}; count from the top of the file"
            raise TableError("TableUnreadable", text)

    def uneven_row(self, text: str) -> None:
        """Refuses a row with too few or too many cells. If a subclass returns, the row is skipped."""
        raise TableError("TableUnreadable", text)

    def check_trees(self) -> None:
        if not self.allow_trees:
            text = "this silo does not allow trees on its table; its administrator can set `allowTrees: true`"
            raise TableError("TreesNotAllowed", text, "the site must set allowTrees")

    def check_rules(self, analysis: Mapping[str, Any]) -> None:
        """Checks that the site allows the analysis's disclosure rules.

        The client checks this too, because an older agent would start the client for rules that the agent does not
        know.

        Raises:
            TableError: The rules are not allowed.
        """
        fault = ""
        if analysis.get("results") != "Rounded":
            if self.person:
                fault = "this silo counts persons, which only rounded results do; set spec.analysis.results: Rounded"
            elif not self.allow_exact_results:
                fault = "this silo does not allow exact results; its administrator can set `allowExactResults: true`"
        elif self.allow_rounded_results is False:
            fault = "this silo does not allow rounded results; its administrator can set `allowRoundedResults: true`"
        elif self.person and analysis.get("rulesApplyTo") == "Sum":
            fault = "this silo counts persons, which rulesApplyTo: Sum does not support; remove that field"
        if fault:
            raise TableError("RulesNotAllowed", fault, fault)

    def refusal(self, analysis: Mapping[str, Any]) -> str | None:
        """Returns why the site does not allow an analysis, or None if it does.

        Args:
            analysis: spec.analysis as plain JSON.
        """
        try:
            self.check_offered(columns_of(analysis.get("columns") or {}).values())
            self.check_rules(analysis)
            if any(step.get("trees") is not None for step in analysis.get("steps") or ()):
                self.check_trees()
        except TableError as error:
            return error.text
        return None


def counts_persons(analysis: Mapping[str, Any] | None, preparation: Mapping[str, Any] | None) -> bool:
    """Whether a job's sums heed a site's `person`. Those of a vocabulary and of the author's own program cannot."""
    return analysis is not None or any((preparation or {}).get(kind) for kind in ("scaling", "classCounts"))
