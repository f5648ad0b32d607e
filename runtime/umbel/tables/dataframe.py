"""`umbel.read_table`: the reader of analyses, for clients and programs."""

from collections.abc import Mapping
from typing import Any

import numpy as np
from pydantic import ValidationError

from umbel.common.contracts.failure_codes import TIME_ZONE_MISSING
from umbel.errors import UmbelError
from umbel.manifest.checks.analysis import faults
from umbel.manifest.fields.analysis import Analysis
from umbel.manifest.pydantic_errors import faults_of
from umbel.sdk import table_reads
from umbel.sdk.api import WrongResult
from umbel.sdk.context import Context
from umbel.sdk.questions import QuestionContext
from umbel.tables.columns import DeclaredColumn
from umbel.tables.errors import TableError


def read_table(ctx: Context | QuestionContext, columns: Mapping[str, Any] | None = None, *, file: str = "") -> Any:
    """Reads the silo's table as an analysis would, and returns it as a pandas DataFrame. Needs the extra `tables`.

    The file's format is detected, and the site's names, codes and units are mapped to the job's. A column with levels
    is categorical, with the same categories in every silo. The columns are sorted by name, since Kubernetes does not
    keep their order in a manifest. Each call reads the whole file.

    Args:
        ctx: The context of a client or of a question.
        columns: The columns, declared as in ``spec.analysis.columns``. The default is those of the job's analysis, or
            else ``spec.app.config.columns``.
        file: The table's file, if the dataset is a folder with several. The site's settings apply to each of them.

    Raises:
        UmbelError: The columns are not declared correctly, or the table does not fit them.

    Example:
        >>> from pathlib import Path
        >>> _ = Path("visits.csv").write_text("Weight;Sex\\n61,5;2\\n80;1\\n")
        >>> ctx = umbel.Context(dataset=umbel.Dataset("visits", Path("visits.csv")))
        >>> columns = {"weight": {}, "sex": {"levels": [1, 2], "labels": ["male", "female"]}}
        >>> umbel.read_table(ctx, columns).to_dict("list")
        {'sex': ['female', 'male'], 'weight': [61.5, 80.0]}
    """
    try:
        import pandas as pd

        from umbel.tables.table import Table
    except ImportError as error:
        raise UmbelError(f"umbel.read_table needs {error.name}; install pandas, pyarrow and python-calamine") from None
    settings = ctx.dataset.table
    job = ctx.config
    if isinstance(ctx, QuestionContext):
        settings = ctx.table or settings
        job = ctx.analysis or job
    declared = _checked(job.get("columns") if columns is None else columns)
    if ctx.dataset.path is None:
        raise TableError("TableUnreadable", f"the dataset {ctx.dataset.name} has no path", "no table was specified")
    try:
        table = Table.open(ctx.dataset.path / file, declared, settings)
    except TableError as error:
        if error.reason == "TimeZoneMissing" and isinstance(ctx, Context):  # only a question's refusal has a reason
            raise WrongResult(TIME_ZONE_MISSING, error.fault) from None
        raise
    table_reads.note_read(ctx.dataset)
    with table:
        table.log_warnings(ctx.dataset.name)
        found = {}
        for name, column in sorted(table.columns.items()):
            found[name] = _typed(column, np.concatenate([np.empty(0), *(part[name] for part in table.batches([name]))]))
    return pd.DataFrame(found, copy=False)


def _checked(columns: object) -> dict[str, Any]:
    """Applies the checks of a manifest's columns. Raises UmbelError."""
    if not columns:
        raise UmbelError("umbel.read_table: no columns are declared; pass them, or set spec.app.config.columns")
    try:
        analysis = Analysis.model_validate({"columns": columns, "steps": [{"describe": {}}]})
        found = [fault for fault in faults(analysis) if fault.field.startswith("spec.analysis.columns")]
    except ValidationError as error:
        found = list(faults_of(error, Analysis))
    if found:
        raise UmbelError(f"umbel.read_table: {found[0]}".replace("spec.analysis.", ""))
    return dict(analysis.model_dump(mode="json", by_alias=True, exclude_none=True)["columns"])


def _typed(column: DeclaredColumn, values: Any) -> Any:
    import pandas as pd

    if column.levels:
        return pd.Categorical.from_codes(np.nan_to_num(values, nan=-1).astype(int), list(column.levels))
    return np.floor(values).astype("datetime64[D]").astype("datetime64[s]") if column.date else values
