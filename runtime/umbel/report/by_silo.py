"""The results of test silos, and those of each silo by name, as a table for the report and the console."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from umbel.aggregation.metric_total import accuracy_interval
from umbel.common.console_table import format_table
from umbel.common.contracts.gain_baselines import ALONE, BEST_ALONE, INITIAL, name_gain
from umbel.privacy.counts import ACCURACY
from umbel.report.metric_notes import list_caveats, may_be_auc
from umbel.report.models import name_model, select_results
from umbel.report.parts import section, table
from umbel.report.records import ONLY_LOSS, Record, SiloResults, find_last_complete, incomplete, name_column
from umbel.report.validation.estimates import VALUE, choose_decimals, estimate_lines, format_count, list_silo_estimates

TEST_SILOS_NOTE = "Test silos took no part in training or model selection in this job."
INTERVALS_NOTE = (
    "Brackets show 95% confidence intervals: {auc}Student's t for a mean, and Wilson-based otherwise. A mean over "
    "classes uses the mean of the classes' limits."
)
DASH_NOTE = (
    "A dash marks a value that is undefined, not reported, below the privacy threshold, or withheld to protect another "
    "silo that is below the threshold."
)
FIRST_COLUMNS = ("silo", "role", "examples")
FOOTER = "Every silo named here has consented to per-silo results. All other numbers are pooled."
CALIBRATION_HINT = "Each test silo's calibration is in the report, and in estimates-by-silo.csv of its export."
ROLES = {"Train": "training", "Evaluate": "test"}
# Programs read "alone" and "initial", so these titles stay without their metric.
COLUMNS = {ALONE: "alone", BEST_ALONE: "{metric} best-alone", INITIAL: "initial"}
POOLED = "(pooled)"


def shown_records(records: Sequence[Record]) -> list[Record]:
    """Returns the last evaluation with such results, after that of the best model if the job keeps another one, and
    after the last complete one if it has only a loss."""
    having = [record for record in records if record.by_silo or record.external]
    chosen = [*[record for record in having if record.best][-1:], *find_last_complete(having), *having[-1:]]
    return [record for record in having if any(record is other for other in chosen)]


def select_reported(records: Sequence[Record]) -> list[Record]:
    """Returns the evaluations with such results that a report shows: of the initial, the best and the last model."""
    return select_results([record for record in records if record.by_silo or record.external], records)


def find_last_by_silo(records: Sequence[Record]) -> Mapping[str, SiloResults]:
    """Returns each silo's results of the last model, which the gains are about; none without results by silo."""
    return next((record.by_silo for record in reversed(records) if record.committed), {})


def _list_results(record: Record) -> list[tuple[str, SiloResults]]:
    """Returns the results of each silo and of each pooled group. Test silos come last."""
    results: list[tuple[str, SiloResults]] = list(record.by_silo.items())
    if record.evaluate:
        intervals = {name: found["interval"] for name, found in record.pooled.items() if "interval" in found}
        pooled = SiloResults(
            role="Train",
            examples=record.evaluation.get("examples"),
            metrics=record.evaluate,
            intervals=intervals,
            kept_metrics=record.kept_metrics,
            kept_examples=record.evaluation.get("keptExamples"),
        )
        total = pooled.count_examples(ACCURACY)
        # The record has the examples of all silos, so they are the accuracy's only if every silo has reported one.
        reported = [ACCURACY in own.metrics for own in record.by_silo.values() if own.role == "Train"]
        if total and ACCURACY in record.evaluate and all(reported) and not record.noise:
            intervals[ACCURACY] = accuracy_interval(ACCURACY, record.evaluate[ACCURACY], total)
        results.append((POOLED, pooled))
    if record.external and record.external.metrics:
        results.append((POOLED, record.external))
    return sorted(results, key=lambda named: named[1].role == "Evaluate")


def _add_initial_values(results: Sequence[tuple[str, SiloResults]], initial: Record) -> list[tuple[str, SiloResults]]:
    """Adds the initial model's metrics as the baseline of test silos and pooled groups, which are in no gain."""
    before = {(silo, own.role, own.examples): own.metrics for silo, own in _list_results(initial)}
    completed = []
    for silo, own in results:
        if silo == POOLED or own.role == "Evaluate":
            metrics = before.get((silo, own.role, own.kept_examples or own.examples), {})
            own = replace(own, baselines={name_gain(INITIAL, name): value for name, value in metrics.items()})
        completed.append((silo, own))
    return completed


def rows_of(record: Record, initial: Record | None = None) -> list[list[str]]:
    """Returns the column titles, and a row for each silo and for each pooled group.

    Args:
        initial: The evaluation of the initial model.
    """
    results = _list_results(record)
    names = sorted({name for _, found in results for name in found.metrics})
    compared = {name for _, own in results for name in own.baselines}
    if initial is not None:
        results = _add_initial_values(results, initial)
    titles = {}  # each metric's own column, and then those of its baselines
    for name in names:
        titles[name] = name_column(name, (*FIRST_COLUMNS, *COLUMNS.values()))
        for base, title in COLUMNS.items():
            if (key := name_gain(base, name)) in compared:
                titles[key] = title.format(metric=name)
    rows = [[*FIRST_COLUMNS, *titles.values()]]
    for silo, own in results:
        examples = _describe_examples(own)
        rows.append([silo, ROLES.get(own.role, own.role), examples, *(_cell(own, name) for name in titles)])
    return rows


def _describe_examples(results: SiloResults) -> str:
    """Returns a text such as "150", or "150 (auc, loss: 200)" if metrics of the round before have another count."""
    others = [name for name in sorted(results.metrics) if results.count_examples(name) != results.examples]
    text = format_count(results.examples)
    return f"{text} ({', '.join(others)}: {format_count(results.count_examples(others[0]))})" if others else text


def _cell(found: SiloResults, name: str) -> str:
    if name in found.baselines:
        return f"{found.baselines[name]:.4g}"
    if name not in found.metrics:
        return "–"
    value = found.metrics[name]
    ends = found.intervals.get(name, ())
    if not ends:
        return f"{value:.4g}"
    decimals = choose_decimals(value, ends, is_partial=name in found.partial)
    return f"{value:.4g} [{ends[0]:.{decimals}f} to {ends[1]:.{decimals}f}]"


def _title(record: Record, model: str) -> str:
    what = "Results by silo" if record.by_silo else "Results of the test silos"
    missing = record.external.missing if record.external else 0
    without = f", without {missing} test silo{'s' if missing > 1 else ''} that did not evaluate" if missing else ""
    remarks = [f", so {ONLY_LOSS}"] if record.test_shows_only_loss else []
    remarks += [f"; {remark}" for remark in incomplete(record)]
    return what + model + without + "".join(remarks)


def name_table(record: Record, records: Sequence[Record]) -> str:
    return _title(record, "" if record.is_of_evaluation_job else f": {name_model(record, records)}")


def explain_table(record: Record) -> str:
    notes = [TEST_SILOS_NOTE] if record.external or record.test_silos else []
    with_interval = [(name, own) for _, own in _list_results(record) for name in own.intervals]
    if with_interval:
        has_auc = any(may_be_auc(name, own.kinds.get(name), record.pooled.get(name, {})) for name, own in with_interval)
        notes.append(INTERVALS_NOTE.format(auc="DeLong for the AUC, " * has_auc))
    return " ".join([*notes, DASH_NOTE, *(f"Note that {text}." for text in list_caveats(record))])


def by_silo_sections(records: Sequence[Record], initial: Record | None) -> Iterator[str]:
    for record in select_reported(records):
        titles, *rows = rows_of(record, initial)
        figure = f'<figure class="wide">{table(titles, rows)}</figure>'
        yield section(name_table(record, records), explain_table(record), [figure])


def by_silo_lines(records: Sequence[Record], initial: Record | None = None) -> Iterator[str]:
    for record in shown_records(records):
        if record.is_of_evaluation_job:
            yield from estimate_lines(record)
            if not record.by_silo:
                continue
        rows = rows_of(record, initial)
        model = f", round {record.round}" + (" (the best model)" if record.best else "")
        yield f"{_title(record, '' if record.is_of_evaluation_job else model)}:"
        lines = format_table(rows) if len(rows) > 1 else ["none"]
        yield from (f"  {line}" for line in lines)
        if any(estimate.statistic != VALUE for estimate in list_silo_estimates(record)):
            yield CALIBRATION_HINT
