#!/usr/bin/env python3
"""Writes the reasons in docs/reference/conditions.md and prometheus.md from the tables of reasons.

.venv/bin/python hack/reasondoc.py          # prints conditions.md
.venv/bin/python hack/reasondoc.py --write  # updates both pages
"""

import re
import sys
import textwrap
from pathlib import Path

from umbel.status import job_reasons
from umbel.status.categories import Category
from umbel.status.reasons import REASONS, Reason
from umbel_operator.service.metrics import OF_A_JOB

TARGET = Path(__file__).resolve().parents[1] / "docs/reference/conditions.md"
METRICS = TARGET.with_name("prometheus.md")
JOB_TABLE = re.compile(r"(<!-- hack/reasondoc.py: (\w+) -->\n\n.*\n.*\n)(?:\|.*\n)*")
REASON_LABEL = re.compile(r"(- `(fl_federatedjob_\w+)`: .*\n)  - `reason`: .*\n(?:    .*\n)*")
HEADING = "## Reasons of a silo\n"
BEGINNING = """
Each reason has a category. It decides under which key the silo is counted in `status.silosNotReady` and
`fl_federatedjob_silos_not_ready`, and whether somebody has to act. If so, the job gets a Warning event, and the silo's
dashboard shows the client as Failing or NotAccepted. `ApprovalOutdated` gets a Warning event too.

| category | meaning | counted as | needs action |
|---|---|---|---|
"""
BETWEEN = """
A silo on Slurm has [more details](slurm.md#reasons). This section is made from the code by `hack/reasondoc.py`.

| reason | category | meaning and remedy |
|---|---|---|
"""


def format_sentence(text: str) -> str:
    return text[0].upper() + text[1:] + "."


def format_category(category: Category) -> str:
    counted_as = f"`{category.counted_as}`" if category.counted_as else "-"
    return f"| `{category}` | {category.meaning} | {counted_as} | {'yes' if category.needs_action else 'no'} |\n"


def explain(reason: Reason) -> str:
    if reason.cause is None:
        return reason.note
    return f"{format_sentence(reason.cause.text.format('SILO'))} {reason.note or format_sentence(reason.cause.remedy)}"


def _fill_job_table(table: re.Match[str]) -> str:
    """Reasons that have the same meaning share a row."""
    names: dict[str, list[str]] = {}
    for row in getattr(job_reasons, table[2]).values():
        names.setdefault(row.meaning, []).append(f"`{row.name}`")
    return table[1] + "".join(f"| {', '.join(group)} | {meaning} |\n" for meaning, group in names.items())


def _fill_label(entry: re.Match[str]) -> str:
    values = ", ".join(OF_A_JOB[entry[2]].labels["reason"])
    return entry[1] + textwrap.fill(f"  - `reason`: {values}", 120, subsequent_indent="    ") + "\n"


def render_metrics() -> str:
    return REASON_LABEL.sub(_fill_label, METRICS.read_text("utf-8"))


def render() -> str:
    """Returns the page. Reasons that have the same category and explanation share a row."""
    names: dict[tuple[Category, str], list[str]] = {}
    for reason in sorted(REASONS.values(), key=lambda reason: list(Category).index(reason.category)):
        names.setdefault((reason.category, explain(reason)), []).append(f"`{reason.name}`")
    rows = (f"| {', '.join(group)} | {category} | {text} |\n" for (category, text), group in names.items())
    of_jobs = JOB_TABLE.sub(_fill_job_table, TARGET.read_text("utf-8").partition(HEADING)[0])
    return "".join([of_jobs, HEADING, BEGINNING, *map(format_category, Category), BETWEEN, *rows])


if __name__ == "__main__":
    if "--write" in sys.argv:
        TARGET.write_text(render(), "utf-8")
        METRICS.write_text(render_metrics(), "utf-8")
    else:
        sys.stdout.write(render())
