"""Shows the means and deviations that a preparation has found, in which a silo's wrong unit stands out."""

import json
from collections.abc import Sequence

from umbel.job import FederatedJob
from umbel.report.parts import section, table

TITLE = "Feature scaling"
NOTE = (
    "Computed over all training rows. An implausible value may mean that a silo uses a different unit, or a "
    "placeholder for missing values."
)
HEAD = ("feature", "mean", "deviation")
MOST_LINES = 20  # on the console

Scaling = Sequence[Sequence[str]]  # a row for each feature


def scaling_of(job: FederatedJob | None, result: str | None) -> Scaling:
    """Returns each feature's name, mean and deviation as text, or nothing if the job does not scale its features.

    Args:
        result: The result of the job's preparation as JSON, if there is one.
    """
    if not (result and job and job.spec.data and job.spec.prepare and job.spec.prepare.scaling):
        return []
    statistics = json.loads(result)
    features = zip(job.spec.data.features, statistics["means"], statistics["deviations"], strict=True)
    return [(name, f"{mean:.4g}", f"{deviation:.4g}") for name, mean, deviation in features]


def scaling_section(rows: Scaling) -> list[str]:
    return [section(TITLE, NOTE, [f"<figure>{table(HEAD, rows)}</figure>"])] if rows else []


def scaling_lines(rows: Scaling) -> list[str]:
    if not rows:
        return []
    shown = [HEAD, *rows[:MOST_LINES]]
    width = max(len(name) for name, _, _ in shown)
    lines = [f"{TITLE}:", *(f"  {name:{width}}  {mean:>10}  {deviation:>10}" for name, mean, deviation in shown)]
    if len(rows) > MOST_LINES:
        lines.append(f"  The report has all {len(rows):,}.")
    return lines
