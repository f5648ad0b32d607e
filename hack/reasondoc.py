#!/usr/bin/env python3
"""Writes the last section of docs/reference/conditions.md from the table of reasons.

.venv/bin/python hack/reasondoc.py          # prints the page
.venv/bin/python hack/reasondoc.py --write  # replaces that section
"""

import sys
from pathlib import Path

from umbel.status.categories import Category
from umbel.status.reasons import REASONS, Reason

TARGET = Path(__file__).resolve().parents[1] / "docs/reference/conditions.md"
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


def render() -> str:
    """Returns the page. Reasons that have the same category and explanation share a row."""
    names: dict[tuple[Category, str], list[str]] = {}
    for reason in sorted(REASONS.values(), key=lambda reason: list(Category).index(reason.category)):
        names.setdefault((reason.category, explain(reason)), []).append(f"`{reason.name}`")
    rows = (f"| {', '.join(group)} | {category} | {text} |\n" for (category, text), group in names.items())
    written_by_hand = TARGET.read_text("utf-8").partition(HEADING)[0]
    return "".join([written_by_hand, HEADING, BEGINNING, *map(format_category, Category), BETWEEN, *rows])


if __name__ == "__main__":
    if "--write" in sys.argv:
        TARGET.write_text(render(), "utf-8")
    else:
        sys.stdout.write(render())
