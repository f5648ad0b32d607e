"""How the console and the report write the numbers of a result, and what they say beneath a table."""

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from umbel.analytics.report.digits import lower_bound, upper_bound, write_rounded_p
from umbel.analytics.report.rounded_cells import Cell, describe_rounding, max_error_columns, percent_cell

Json = Mapping[str, Any]

HIDDEN = "*"
ABSENT = "-"
CHECKS_OFF = "No count is suppressed: minExamples is 1, which switches the disclosure checks off."
ROUNDED = (
    "Counts are rounded to multiples of five, so they may not add up, and estimates by a part of their standard error."
)
CALIBRATED = "Intervals and p-values come from the rounded values, so a borderline result can fall either way."
BOUNDED = "This result is from Umbel 0.4, whose intervals contain the exact ones, and whose p-values are upper bounds."
FROM_ROUNDED = "Intervals and p-values come from rounded values."
COUNT_SLACK = 2  # how far rounding to five moves a count
HEADINGS = {"describe": "Description", "glm": "Regression", "survival": "Survival", "trees": "Boosted trees"}


@dataclass(frozen=True, slots=True)
class ReportTable:
    """A table of text, for the console and the report.

    Attributes:
        rows: A row whose first cell begins with a space is indented under the row above it.
        max_errors: The columns that only an export adds, each with its heading first.
        for_export: A table to export in place of this one.
    """

    title: str
    head: Sequence[str]
    rows: Sequence[Sequence[str]]
    notes: Sequence[str] = field(default_factory=list)
    max_errors: Sequence[Sequence[str]] = ()
    for_export: ReportTable | None = None

    @classmethod
    def from_cells(
        cls,
        title: str,
        head: Sequence[str],
        rows: Sequence[Sequence[Cell]],
        notes: Sequence[str],
        in_notes: Sequence[Cell] = (),
    ) -> ReportTable:
        """Adds what is known about the rounding of the cells, and of the estimates ``in_notes``."""
        texts = [[str(cell) for cell in row] for row in rows]
        cells = [cell for row in rows for cell in row]
        return cls(title, head, texts, [*notes, *describe_rounding([*cells, *in_notes])], max_error_columns(head, rows))


@dataclass(frozen=True, slots=True)
class Wording:
    """The labels and notes for one result, shared by the console and the report."""

    result: Json

    @property
    def min_count(self) -> int:
        return int(self.result["minExamples"])

    @property
    def silo_minimum(self) -> int:
        return int(self.result.get("minSiloRows", self.min_count))

    @property
    def is_rounded(self) -> bool:
        return self.result.get("results") == "Rounded"

    @property
    def unit(self) -> str:
        """What the thresholds have counted."""
        return "persons" if any(step.get("personSilos") for step in self.result["steps"]) else "rows"

    def rules(self) -> str:
        """Says how the numbers protect patients, and whether patients or rows were counted."""
        suppressed = f"Counts of fewer than {self.min_count} {self.unit} are suppressed."
        sentences = [suppressed if self.min_count > 1 else CHECKS_OFF]
        steps = [step for step in self.result["steps"] if "failed" not in step]
        if self.unit == "rows":
            sentences.append("Rows were counted, and not persons: a person with several rows counts several times.")
        elif any(step.get("personSilos", 0) < step["silos"] for step in steps):
            sentences.append("Some silos do not identify persons. There, rows were counted.")
        if self.is_rounded:
            sentences.append(ROUNDED)
            smallest_shown = 5 * round(self.min_count / 5)
            if 0 < smallest_shown < self.min_count:
                sentences.append(f"A count that is shown as {smallest_shown} is at least {self.min_count}.")
            sentences.append(CALIBRATED if "inference" in self.result else BOUNDED)
        return " ".join(sentences)

    def p(self, value: float | None) -> str:
        if value is None:
            return ABSENT
        if self.is_rounded and "inference" not in self.result and value >= 0.001:  # see BOUNDED
            return f"≤{upper_bound(value, -3 if value < 0.1 else -2)}"
        return write_rounded_p(value) if self.is_rounded or value < 0.001 else f"{value:.3f}"

    @property
    def chi_squared(self) -> str:
        """The name of a test's statistic, of which rounded results show a bound."""
        return "chi-squared" + (" at least" if self.is_rounded else "")

    def statistic(self, test: Json) -> str:
        if not self.is_rounded or test["statistic"] is None:
            return number(test["statistic"])
        lowest = test.get("statisticAtLeast", test["statistic"])
        return lower_bound(lowest, -1 if lowest < 10 else 0)

    def share(self, share: float, rows: int) -> Cell:
        """Writes the percentage that ``rows`` are of a total."""
        if self.is_rounded:
            # At worst, rounding has lowered the count and raised the total. A count of 0 is exact.
            max_error = COUNT_SLACK * (1 + share) / (rows / share - COUNT_SLACK) if share else 0
            return percent_cell(share, max_error)
        return "<0.1%" if 0 < share < 0.0005 else f"{share:.1%}"

    def count_of(self, value: int | None, total: int | None) -> Cell:
        if value is None or not total:
            return count(value)
        share = self.share(value / total, value)
        text = f"{value:,} ({share})"
        return text if isinstance(share, str) else replace(share, text=text)

    def label(self, name: str) -> str:
        return str(self.result["labels"].get(name, name))

    def group(self, by: str | None, level: object) -> str:
        """Returns the name of a group. A level that is text needs no column name in front of it."""
        if by is None:
            return "all"
        return level if isinstance(level, str) else self.level(by, level)

    def level(self, column: str, level: object) -> str:
        return f"{self.label(column)} = {level}"

    def heading(self, number: int, step: Json) -> str:
        return f"{number}. {step['title'] or HEADINGS[step['step']]}"

    def extent(self) -> str:
        """Says how many silos and rows are behind the job's results, and how many are left out."""
        results = [
            part for step in self.result["steps"] for part in (step, step.get("cox")) if part and "failed" not in part
        ]
        silos = _range([part["silos"] for part in results])
        rows = _range([part["rows"] for part in results if part["rows"] is not None])
        rows = f"about {rows}" if self.is_rounded else rows
        failed = sum("failed" in step for step in self.result["steps"])
        sentence = f"Computed from the sums of {silos} of the job's {self.result['silos']} silos, with {rows} rows."
        # Of the results with the fewest silos, the one that leaves out the most rows.
        fewest = min(results, key=lambda part: (part["silos"], -(part.get("leftOut") or 0)))
        absent = self.result["silos"] - fewest["silos"]
        if absent:
            which = "The result with the fewest silos" if len(results) > 1 else "That"
            their_rows = f" with {self._left_out(fewest)}" if "leftOut" in fewest else ""
            sentence += f" {which} leaves out {absent} silo{'s' if absent > 1 else ''}{their_rows}."
        else:
            sentence += " No silo was left out."
        return sentence + (f" {failed} of {len(self.result['steps'])} steps failed." if failed else "")

    def _left_out(self, step: Json) -> str:
        exact = step["leftOut"]
        if exact is not None:
            return f"{exact:,} row{'s' if exact != 1 else ''}"
        low = step.get("leftOutAtLeast")
        high = step.get("leftOutAtMost")
        if high:
            return f"{low:,} to {high:,} rows" if low else f"at most {high:,} rows"
        return f"at least {low:,} rows" if low else f"fewer than {self.min_count} rows"

    def basis(self, step: Json) -> str:
        """Says how many silos and rows are behind a result, and which rows are not; or why there is no result."""
        if "failed" in step:
            return "This step failed: " + re.sub(r"^step \d+ \(\w+\): ", "", step["failed"])
        rows = f"At least {step['rowsAtLeast']:,}" if step["rows"] is None else f"{step['rows']:,}"
        where = f" where {step['where']}" if step.get("where") else ""
        absent = self.result["silos"] - step["silos"]
        persons = f" of {step['persons']:,} persons" if step.get("personSilos") == step["silos"] else ""
        rows = f"About {rows}" if self.is_rounded else rows
        sentences = [f"{rows} rows{persons}{where}, from {step['silos']} of {self.result['silos']} silos."]
        if absent:
            sentences.append(self._why_absent(step, absent))
        if step.get("leftOut", 0) != 0:
            sentences.append(f"That leaves out {self._left_out(step)}.")
        if step.get("dropped", 0) != 0:
            sentences.append(self._describe_dropped_rows(step))
        uses = [f"{use['result']} from step {use['stepIndex'] + 1}" for use in step.get("uses", ())]
        if uses:
            sentences.append(f"Uses {', '.join(uses)}.")
        if step.get("unchecked"):
            sentences.append("Not checked for rows that it sets apart, because a silo runs an earlier release.")
        return " ".join([*sentences, *self._withheld(step.get("withheld", ()))])

    def _describe_dropped_rows(self, step: Json) -> str:
        """Returns a sentence about the dropped rows. It gives a bound if their count is suppressed (None)."""
        dropped = step["dropped"]
        cause = "missing values" + (" or a weight of 0" if step.get("weights") else "")
        if dropped is None and "persons" in step:
            return f"Rows of fewer than {self.min_count} persons were dropped for {cause}."
        bound = "At least" if "droppedAtLeast" in step else "Fewer than"
        amount = f"{bound} {self.min_count}" if dropped is None else f"{dropped:,}"
        return f"{amount} further {'row was' if dropped == 1 else 'rows were'} dropped for {cause}."

    def _why_absent(self, step: Json, absent: int) -> str:
        needed = step.get("rowsNeeded", self.min_count)
        others = f"The other{'s' if absent > 1 else ''}"
        small = f"had {f'fewer than {needed}' if needed > 1 else 'no'} usable {self.unit}"
        if step.get("adjustForSilo"):
            small += ", or the same outcome in all"
        lacking = step.get("notCollected")
        if not lacking:
            return f"{others} {small}{', or had not collected a column' if 'notCollected' in step else ''}."
        lacks = f"had not collected {' or '.join(map(self.label, lacking['columns']))}"
        rest = absent - lacking["silos"]
        if rest:
            return f"Of the others, {lacking['silos']} {lacks}, and {rest} {small}."
        return f"{others} {lacks}."

    def _withheld(self, parts: Sequence[Json]) -> Iterator[str]:
        names = []
        for part in parts:
            kind = part["part"].replace("crosstab", "cross table")
            names.append(f"the {kind} of {' and '.join(map(self.label, part['columns']))}")
        if names:
            listed = "; ".join(names[:5]) + (f"; and {len(names) - 5} more" if len(names) > 5 else "")
            reason = f"the job's results together could reveal fewer than {self.min_count} rows"
            yield f"Withheld, since {reason}: {listed}."

    def signs(self, rows: Sequence[Sequence[Cell]]) -> Iterator[str]:
        """Explains the signs in a table's cells."""
        cells = "".join(str(cell) for row in rows for cell in row[1:])
        if HIDDEN not in cells:
            return
        if self.is_rounded:
            reason = f"it rests on fewer than {self.min_count} {self.unit} or events, or on one outlier"
        else:
            reason = f"fewer than {self.min_count} rows, or a value that would give such a cell away"
        yield f"{HIDDEN} Suppressed: {reason}."


def _range(counts: Sequence[int]) -> str:
    return " to ".join(f"{number:,}" for number in sorted({min(counts), max(counts)}))


def count(value: int | None) -> str:
    return HIDDEN if value is None else f"{value:,}"


def number(value: float | None, scale: float | None = None) -> str:
    """Writes as many decimals as give ``scale``, or else the value, three significant digits."""
    if value is None:
        return ABSENT
    size = abs(scale or value)
    if size and not 1e-5 <= size < 1e12:
        # With an exponent, a value that is far larger than its scale needs further digits.
        further = min(10, max(0, round(math.log10(abs(value) / size or 1))))
        return f"{value:.{2 + further}e}"
    decimals = max(0, 2 - math.floor(math.log10(size or 100)))
    text = f"{value:,.{decimals}f}"
    return text if abs(value) >= 1e4 else text.replace(",", "")


def p_is(written: str) -> str:
    """Returns a written p-value for a sentence, such as ``p < 0.001``."""
    return f"p = {written}" if written[0].isdigit() else f"p {written[0]} {written[1:]}"
