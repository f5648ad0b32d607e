"""Finds all that an analysis would refuse in one silo's file, for `umbel table --job`.

A job stops at the first fault. Here the same reader runs again after each, without the faulty part, so that one pass of
corrections is enough. Then each step whose columns could be read looks at its rows, as it would in the job.
"""

from collections.abc import Iterator
from pathlib import Path

from pydantic import PrivateAttr

from umbel.analytics.describe.questions import DescribedRows
from umbel.analytics.models import glm_questions, survival_questions
from umbel.analytics.rows import find_uncollected_columns
from umbel.manifest.earlier_steps import columns_used
from umbel.manifest.fields.analysis import Analysis, Describe, Glm, Survival
from umbel.sdk.context import Dataset
from umbel.sdk.questions import QuestionContext, Refusal
from umbel.tables.converter import MOST_FAULTS
from umbel.tables.errors import TableError
from umbel.tables.settings import TableSettings
from umbel.tables.table import Table

STOPPED = "The check stopped at this error. Correct it, and run the command again."


class _SkippingSettings(TableSettings):
    """Settings under which the first few rows with a wrong number of cells are noted and skipped."""

    _uneven: dict[str, None] = PrivateAttr(default_factory=dict)

    def uneven_row(self, text: str) -> None:
        if text not in self._uneven and len(self._uneven) == MOST_FAULTS:
            super().uneven_row(text)
        self._uneven[text] = None

    @property
    def uneven_rows(self) -> list[str]:
        return list(self._uneven)


def checked_table(path: Path, analysis: Analysis, site_settings: TableSettings) -> Table | list[str]:
    """Returns the table, or else its faults."""
    settings = _SkippingSettings.model_validate(site_settings.model_dump(exclude_unset=True))
    columns = analysis.model_dump(mode="json", by_alias=True, exclude_none=True)["columns"]
    faults: list[str] = []
    table = None
    while table is None and (columns or settings.person):
        try:
            table = Table.open(path, columns, settings)
        except TableError as error:
            faults += [error.text, *(f"{path}: {text}" for text in error.further)]
            sources, names = _find_faulty_columns(analysis, error)
            # Read again without the faulty columns, or without the identifier. No other fault can be skipped.
            if names & columns.keys():
                columns = {name: column for name, column in columns.items() if name not in names}
                settings = settings.model_copy(update={"not_collected": [*(settings.not_collected or ()), *sources]})
            elif error.reason == "PersonMissing":
                settings = settings.model_copy(update={"person": None})
            else:
                if len(faults) > 1:
                    faults.append(STOPPED)
                break
    faults = [*(f"{path}: {text}" for text in settings.uneven_rows), *faults]
    if table is not None:
        faults += _try_steps(analysis, table)
        if not faults:
            return table
        table.close()
    return list(dict.fromkeys(faults))


def _find_faulty_columns(analysis: Analysis, error: TableError) -> tuple[set[str], set[str]]:
    """Returns the file's columns that the error names, and the job's columns that cannot be had because of it."""
    named = set(error.columns)
    if error.reason == "NotComputable":
        return set(), {name for name in analysis.columns if named & {name, *analysis.ancestors(name)}}
    faulty_sources = {name: analysis.sources(name) & named for name in analysis.columns}
    return set().union(*faulty_sources.values()), {name for name, sources in faulty_sources.items() if sources}


def _try_steps(analysis: Analysis, table: Table) -> Iterator[str]:
    """Yields the first fault of each step. A step that uses an earlier one's result cannot be tried in one silo."""
    cache = {Analysis: analysis, Table: table}
    ctx = QuestionContext(dataset=Dataset("table", table.path), analysis={}, cache=cache)
    for index, entry in enumerate(analysis.steps):
        if {*columns_used(analysis, index)} - table.columns.keys() or find_uncollected_columns(
            analysis, index, table.settings
        ):
            continue
        try:
            step = entry.settings
            # Reading a step's rows raises what the job would raise.
            match step:
                case Describe():
                    DescribedRows(ctx, index)
                case Glm():
                    glm_questions.survey_glm(ctx, index, glm_questions.GlmSpec(analysis, step))
                case Survival():
                    for _ in survival_questions.curve_batches(ctx, analysis, step):
                        pass
                    if step.formula:
                        survival_questions.survey_cox(ctx, index)
        except Refusal as refusal:
            yield f"{table.path}: step {index + 1} ({entry.kind}) would fail with {refusal.public}"
