"""The texts, numbers and dates that stand for a missing value."""

from collections.abc import Sequence

import pyarrow as pa

from umbel.tables.columns import Label, tidy
from umbel.tables.dates import certain_dates
from umbel.tables.notation import TRUTH, readings

MISSING = ("", "NA", "N/A", "#N/A", "#NV", "<NA>", "NaN", "NULL", "\\N", "?", ".")  # not `-` or `none`: often a finding
MISSING_KEYS = frozenset(text.casefold() for text in MISSING)


class MissingCodes:
    """A column's `missing`, in each form that a cell can have.

    Attributes:
        blanks: The texts that need no closer look, including those that are missing in every column.
    """

    def __init__(self, codes: Sequence[Label]) -> None:
        texts = [code for code in codes if isinstance(code, str)]
        self.texts = {tidy(text).casefold() for text in texts}
        self.numbers = [number for number in map(number_of, codes) if number is not None]
        self.dates = certain_dates(tidy(text) for text in texts)
        self.blanks = pa.array([*MISSING, *texts])


def number_of(label: Label) -> float | None:
    """Returns the number that a declared level or code stands for, if any."""
    if not isinstance(label, str):
        return float(label)
    return None if "," in label else readings(tidy(label)).get(".", TRUTH.get(label.casefold()))
