"""Applies a site's `localValues`, so that the job's declarations see the study's codes and units."""

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np
import pyarrow as pa

from umbel.tables.columns import DeclaredColumn, key
from umbel.tables.converter import Converter, Values
from umbel.tables.errors import TableError
from umbel.tables.notation import Notation
from umbel.tables.settings import LocalValues, TableSettings
from umbel.tables.source import Cells
from umbel.tables.totals import TotalsRowCheck

DIGITS = 14  # of a converted value: 1.15 m are 115 cm, and not 114.99999999999999, which is below a cut at 115


def converter_of(
    column: DeclaredColumn, settings: TableSettings, notation_of: Callable[[Cells], Notation], totals: TotalsRowCheck
) -> Converter:
    """Returns a converter for the column that applies the site's local codes, units and missing values.

    Raises:
        TableError: The site's ``localValues`` do not fit the column.
    """
    local = settings.values_of(column) or LocalValues.model_validate({})
    if not (local.codes or local.converts_unit):
        return Converter(replace(column, missing=(*column.missing, *(local.missing or ()))), notation_of, totals)
    if column.date:
        text = f"the job reads {column.source} as dates, so its `localValues` can have only `missing`"
        raise TableError("NotADate", text, columns=[column.source])
    return _MappingConverter(column, local, notation_of, totals)


def check_mapped_columns(settings: TableSettings, header: Sequence[str]) -> None:
    """Checks that every name in `localValues` is a column, since a misspelled name would have no effect.

    Raises:
        TableError: There is no such column.
    """
    for name in settings.local_values or ():
        if key(settings.local_name(DeclaredColumn(name, name))) not in map(key, header) and not settings.lacks(name):
            raise TableError(
                "ColumnMissing", f"`localValues` has {name}, but there is no such column; correct the name"
            )


class _MappingConverter(Converter):
    """A converter that first reads the cells in the site's own values, and then as the job declares them."""

    def __init__(
        self,
        column: DeclaredColumn,
        local: LocalValues,
        notation_of: Callable[[Cells], Notation],
        totals: TotalsRowCheck,
    ) -> None:
        super().__init__(column, lambda _: Notation("."))
        own = DeclaredColumn(column.name, column.source, tuple(local.missing or ()), tuple(local.codes or ()))
        self._local = local
        self._read = Converter(own, notation_of, totals, listed_in="codes")

    def __call__(self, cells: Cells, rows: Sequence[int]) -> Values:
        values = self._read(cells, rows)
        if self._local.codes:
            positions = pa.array(values, from_pandas=True).cast(pa.int64())
            return super().__call__(pa.array(map(str, self._local.codes.values())).take(positions), rows)
        converted = _convert_unit(values, self._local.factor, self._local.offset)
        doubtful = np.isin(values, self._missing.numbers) & (converted != values)
        if self._local.missing is None and doubtful.any():
            first = int(doubtful.argmax())
            name = self._column.source
            fault = f"{values[first]:.15g} could be the job's code for a missing value, or a value in the site's unit"
            remedy = f"set `localValues.{name}.missing` to the file's own codes, or to []"
            raise TableError("TableAmbiguous", f"row {rows[first]}, column {name}: {fault}; {remedy}", columns=[name])
        return super().__call__(pa.array(converted), rows)


def _convert_unit(values: Values, factor: float, offset: float) -> Values:
    with np.errstate(all="ignore"):
        scaled = values * factor
        shift = 10.0 ** (DIGITS - np.ceil(np.log10(np.maximum(abs(scaled), abs(offset)))))
        rounded = np.round((scaled + offset) * shift) / shift
    return np.where(np.isfinite(rounded), rounded, scaled + offset)
