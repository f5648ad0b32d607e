"""The results of test silos, and those of each silo by name, as a table for the report and the console."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from umbel.common.baselines import ALONE, INITIAL, name_gain
from umbel.common.console_table import format_table
from umbel.core.evaluation_sums import accuracy_interval
from umbel.privacy.counts import ACCURACY
from umbel.report.models import name_model, select_results
from umbel.report.parts import section, table
from umbel.report.records import Record, SiloResults

NOTE = (
    "In this job, test silos have neither trained the model nor helped choose it. Brackets hold 95 % confidence "
    "intervals: DeLong's for the AUC, otherwise from Wilson's; a mean over classes has the mean of their limits. "
    "A dash: undefined, not reported, or below the privacy threshold, or withheld to protect a silo that is."
)
FOOTER = "Every silo that is named here has consented to results by silo. All other numbers are pooled."
ROLES = {"Train": "training", "Evaluate": "test"}


def shown_records(records: Sequence[Record]) -> list[Record]:
    """Returns the last evaluation with such results, after that of the best model if the job keeps another one."""
    having = [record for record in records if record.by_silo or record.external]
    best = [record for record in having if record.best]
    if best and not having[-1].best:
        return [best[-1], having[-1]]
    return having[-1:]


def rows_of(record: Record) -> list[list[str]]:
    """Returns the titles, and a row for each silo and for each pooled group. Test silos come last."""
    results: list[tuple[str, SiloResults]] = list(record.by_silo.items())
    if record.evaluate:
        intervals = {name: found["interval"] for name, found in record.pooled.items() if "interval" in found}
        total = record.evaluation.get("examples")
        # The record has the examples of all silos, so they are the accuracy's only if every silo has reported one.
        reported = [ACCURACY in own.metrics for own in record.by_silo.values() if own.role == "Train"]
        if total and ACCURACY in record.evaluate and all(reported) and not record.noise:
            intervals[ACCURACY] = accuracy_interval(ACCURACY, record.evaluate[ACCURACY], total)
        results.append(("(pooled)", SiloResults("Train", total, record.evaluate, intervals)))
    if record.external and record.external.metrics:
        results.append(("(pooled)", record.external))
    results.sort(key=lambda named: named[1].role == "Evaluate")
    names = sorted({name for _, found in results for name in found.metrics})
    compared = {name for _, own in results for name in own.baselines}
    titles = {}  # each metric's own column, and then those of its baselines
    for name in names:
        titles[name] = name
        titles |= {key: base.lower() for base in (ALONE, INITIAL) if (key := name_gain(base, name)) in compared}
    rows = [["silo", "role", "examples", *titles.values()]]
    for silo, own in results:
        examples = "–" if own.examples is None else f"{own.examples:,}"
        rows.append([silo, ROLES.get(own.role, own.role), examples, *(_cell(own, name) for name in titles)])
    return rows


def _cell(found: SiloResults, name: str) -> str:
    if name in found.baselines:
        return f"{found.baselines[name]:.4g}"
    if name not in found.metrics:
        return "–"
    interval = " to ".join(f"{end:.3f}" for end in found.intervals.get(name, ()))
    return f"{found.metrics[name]:.4g}" + (f" [{interval}]" if interval else "")


def _title(record: Record, model: str) -> str:
    what = "Results by silo" if record.by_silo else "Results of the test silos"
    missing = record.external.missing if record.external else 0
    without = f", without {missing} test silo{'s' if missing > 1 else ''} that did not evaluate" if missing else ""
    return what + model + without


def by_silo_sections(records: Sequence[Record]) -> Iterator[str]:
    for record in select_results([record for record in records if record.by_silo or record.external], records):
        titles, *rows = rows_of(record)
        yield section(
            _title(record, f": {name_model(record, records)}"),
            NOTE,
            [f'<figure class="wide">{table(titles, rows)}</figure>'],
        )


def by_silo_lines(records: Sequence[Record]) -> Iterator[str]:
    for record in shown_records(records):
        rows = rows_of(record)
        model = f", round {record.round}" + (" (the best model)" if record.best else "")
        yield f"{_title(record, model)}:"
        lines = format_table(rows) if len(rows) > 1 else ["none"]
        yield from (f"  {line}" for line in lines)
