"""Compares variants of a job by their simulated runs: means over the seeds, and the cost of reaching a target."""

import math
import statistics
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import accumulate

from umbel.aggregation.gains import Gain
from umbel.report.charts import number
from umbel.report.energy.settings import Energy
from umbel.report.footprint import footprint
from umbel.report.gains import describe_gains
from umbel.report.records import Record, headline
from umbel.report.units import in_bytes, in_grams, in_seconds

MISSING = "–"
AT_HOME = "The local row excludes each model's score on its own silo's data, which can overstate local training."
NO_SITES = (
    "Umbel can test these models at the other silos only for up to 20 listed silos, and without differential "
    "privacy. Test the models in the local run's folder on common data."
)


@dataclass(frozen=True, slots=True)
class Target:
    """A value that a metric should reach.

    Attributes:
        lower: Whether the metric has to fall to the value rather than rise to it.
    """

    metric: str
    value: float
    lower: bool

    def __str__(self) -> str:
        return f"{self.metric} {self.value:g}"

    def reached(self, record: Record) -> bool:
        value = record.evaluate.get(self.metric)
        return value is not None and (value <= self.value if self.lower else value >= self.value)


@dataclass(frozen=True, slots=True)
class ComparedRun:
    """A simulation that has ended by itself.

    Attributes:
        report: The report's path, relative to the comparison's folder.
        energy: The assumptions for estimating the run's CO2e.
        baseline: See `Plan`. A baseline has no server.
        sites: See `SiteMetrics`.
    """

    seed: int
    records: Sequence[Record]
    report: str
    failure: str = ""
    energy: Energy = field(default_factory=Energy)
    baseline: str = ""
    sites: Mapping[str, Mapping[str, Mapping[str, float]]] = field(default_factory=dict)
    warnings: Sequence[str] = ()
    initial: Record | None = None  # with spec.evaluation.initial
    gains: Sequence[Gain] = ()  # only in the local baseline: those of the first variant over it


@dataclass(frozen=True, slots=True)
class Variant:
    """One variant of a job in a comparison, with its runs.

    ``metrics`` are the names that the job declares. ``runs`` has one run for each seed that has ended. Variants that
    are evaluated on the same data have equal ``evaluators``.
    """

    name: str
    metrics: Sequence[str]
    runs: list[ComparedRun] = field(default_factory=list)
    evaluators: Hashable = None
    test_silos: Collection[str] = ()


@dataclass(frozen=True, slots=True)
class ComparisonColumn:
    """One column in the table of a comparison.

    Attributes:
        measure: Returns the value of one run: None if it is missing, and infinity if the target was not reached.
        ratio: Whether an extra column compares each mean with the first variant's mean.
    """

    title: str
    measure: Callable[[ComparedRun], float | None]
    unit: Callable[[float], str]
    ratio: bool = False


def table(variants: Sequence[Variant], target: Target | None) -> tuple[list[str], list[list[str]]]:
    """Returns the titles and one row for each variant."""
    variants = [comparable(variant) for variant in variants]
    titles = ["job"]
    rows = [[variant.name] for variant in variants]
    for column in _columns(variants, target):
        values = [[column.measure(run) for run in variant.runs] for variant in variants]
        titles.append(column.title)
        for row, own in zip(rows, values, strict=True):
            row.append(summary(own, column.unit))
        if column.ratio:
            titles.append("× first")
            for row, own in zip(rows, values, strict=True):
                row.append(ratio(own, values[0]))
    return titles, rows


def site_table(variants: Sequence[Variant]) -> tuple[list[str], list[list[str]]]:
    """Returns the titles, and a row for each metric and final model with its value at each site. The last column is
    the unweighted mean over the sites, with those that only test."""
    models: dict[str, list[Mapping[str, Mapping[str, float]]]] = defaultdict(list)
    for variant in variants:
        for run in variant.runs:
            for owner, measured in run.sites.items():
                models[f"{variant.name} {owner}".strip()].append(measured)
    sites = list(dict.fromkeys(site for runs in models.values() for measured in runs for site in measured))
    rows = []
    for metric in metric_names(variants):
        for model, runs in models.items():
            values = [[measured.get(site, {}).get(metric) for site in sites] for measured in runs]
            if any(value is not None for run in values for value in run):
                columns = zip(*([*run, _mean_of_all(run)] for run in values), strict=True)
                rows.append([model, metric, *(summary(column, number) for column in columns)])
    titles = [f"{site} (test)" if all(site in v.test_silos for v in variants) else site for site in sites]
    return ["model", "metric", *titles, "mean"], rows


def local_note(variants: Sequence[Variant]) -> list[str]:
    """Returns the lines for below the first table, if that has the local baseline."""
    runs = [run for variant in variants for run in variant.runs if run.baseline == "local"]
    if not runs:
        return []
    is_compared = any(run.sites or any(record.test for record in run.records) for run in runs)
    return [AT_HOME] if is_compared else [AT_HOME, NO_SITES]


def gain_notes(variants: Sequence[Variant]) -> list[str]:
    """Returns the first variant's gains over the local baseline, for each seed."""
    runs = [run for variant in variants for run in variant.runs]
    return [f"{variants[0].name}, seed {run.seed}: {line}" for run in runs for line in describe_gains(run.gains)]


def comparable(variant: Variant) -> Variant:
    """Takes out what local models have scored at home. All other models are measured on every silo's data."""

    def without_home(run: ComparedRun) -> ComparedRun:
        return replace(run, records=[replace(record, evaluate={}, spread={}) for record in run.records])

    return replace(variant, runs=[without_home(run) if run.baseline == "local" else run for run in variant.runs])


def _mean_of_all(values: Sequence[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return statistics.fmean(known) if len(known) == len(values) else None


def metric_names(variants: Sequence[Variant]) -> list[str]:
    declared = (name for variant in variants for name in variant.metrics)
    measured = (name for variant in variants for run in variant.runs[:1] for name in _last(run))
    return list(dict.fromkeys((*declared, *measured)))


def failures(variants: Sequence[Variant]) -> list[str]:
    """Returns a line for each run that has failed. It counts with the rounds that it made."""
    return [f"{v.name}, seed {run.seed}: Failed: {run.failure}" for v in variants for run in v.runs if run.failure]


def caveats(variants: Sequence[Variant]) -> list[str]:
    """Returns lines that name the variants whose metrics were not measured on the same data as the others'."""
    first = variants[0]
    found = {
        f"not evaluated on the same clients as {first.name}": [v for v in variants if v.evaluators != first.evaluators],
        "some clients did not evaluate the final model": [v for v in variants if any(map(_is_incomplete, v.runs))],
        "the loss of some clients is not finite and was excluded": [
            v for v in variants if any(map(_lacks_losses, v.runs))
        ],
    }
    return [
        f"{', '.join(run.name for run in those)}: {why}, so the metrics may not be comparable."
        for why, those in found.items()
        if those
    ]


def warnings(variants: Sequence[Variant]) -> list[str]:
    """Returns a line for each run whose training has gone wrong without failing."""
    return [
        f"{variant.name}, seed {run.seed}: {'; '.join(run.warnings)}"
        for variant in variants
        for run in variant.runs
        if run.warnings and not run.failure
    ]


def _is_incomplete(run: ComparedRun) -> bool:
    return bool(run.records and run.records[-1].evaluate and run.records[-1].evaluation.get("missing"))


def _lacks_losses(run: ComparedRun) -> bool:
    last = run.records[-1] if run.records else None
    return bool(last and last.spread.get("loss", {}).get("clients", math.inf) < last.evaluation.get("silos", 0))


def numbers(variants: Sequence[Variant], target: Target | None, run: ComparedRun) -> dict[str, float | None]:
    """Returns one run's value in each column of the table, in seconds, bytes and grams."""
    return {column.title: column.measure(run) for column in _columns(variants, target)}


def summary(values: Sequence[float | None], unit: Callable[[float], str]) -> str:
    """Returns the mean and the standard deviation, and the number of runs behind them if it is not all."""
    known = [value for value in values if value is not None]
    reached = [value for value in known if math.isfinite(value)]
    if not reached:
        return "not reached" if known else MISSING
    text = unit(statistics.fmean(reached))
    if len(reached) > 1:
        deviation = statistics.stdev(reached)
        if deviation:
            text += f" ± {unit(float(f'{deviation:.2g}'))}"
    return text if len(reached) == len(values) else f"{text} ({len(reached)} of {len(values)})"


def ratio(values: Sequence[float | None], first: Sequence[float | None]) -> str:
    """Returns the ratio of two means. It is missing unless all runs of both variants have reached the target."""
    above, below = ([value for value in of if value is not None and math.isfinite(value)] for of in (values, first))
    if not above or len(above) < len(values) or len(below) < len(first) or not any(below):
        return MISSING
    return f"{statistics.fmean(above) / statistics.fmean(below):.3g}"


def curve(runs: Sequence[ComparedRun], metric: str) -> Iterator[tuple[int, list[float]]]:
    """Yields rounds with the metric of each run that got so far.

    A round is left out if one of these runs was not evaluated there, as after the last round of a run that ended early.
    """
    evaluations = ([run.initial, *run.records] if run.initial else run.records for run in runs)
    lines = [{r.round: found[metric] for r in records if metric in (found := headline(r))} for records in evaluations]
    ends = [max(line, default=0) for line in lines]
    for round in sorted({round for line in lines for round in line}):
        going = [line for line, end in zip(lines, ends, strict=True) if end >= round]
        if all(round in line for line in going):
            yield round, [line[round] for line in going]


def costs() -> list[ComparisonColumn]:
    return [
        ComparisonColumn("simulated time", _seconds, in_seconds),
        ComparisonColumn("bytes moved", _bytes, in_bytes),
        ComparisonColumn("CO2e", _grams, in_grams),
    ]


def spent(runs: Sequence[ComparedRun], cost: ComparisonColumn) -> dict[int, float]:
    """Returns what was spent up to each round, with abandoned attempts. A round costs its mean over the runs that got
    so far."""
    rounds: dict[int, dict[int, float]] = defaultdict(lambda: defaultdict(float))
    for place, run in enumerate(runs):
        for record in run.records:
            rounds[record.round][place] += cost.measure(replace(run, records=[record])) or 0.0
    means = (statistics.fmean(rounds[round].values()) for round in sorted(rounds))
    return dict(zip(sorted(rounds), accumulate(means), strict=True))


def _columns(variants: Sequence[Variant], target: Target | None) -> Iterator[ComparisonColumn]:
    for name in metric_names(variants):
        yield ComparisonColumn(name, partial(_final, name), number)
    if any(record.best for variant in variants for run in variant.runs for record in run.records):
        for name in metric_names(variants):
            yield ComparisonColumn(f"kept {name}", partial(_kept, name), number)
        yield ComparisonColumn("kept round", _kept_round, _count)
    yield ComparisonColumn("rounds", _rounds, _count)
    yield from costs()
    if target:
        yield ComparisonColumn(f"rounds to {target}", partial(_to, target, _rounds), _count, ratio=True)
        yield ComparisonColumn(f"time to {target}", partial(_to, target, _seconds), in_seconds, ratio=True)
        yield ComparisonColumn(f"CO2e to {target}", partial(_to, target, _grams), in_grams, ratio=True)


def _final(metric: str, run: ComparedRun) -> float | None:
    return _last(run).get(metric)


def _kept(metric: str, run: ComparedRun) -> float | None:
    """Returns a metric of the model that spec.model.keep has kept."""
    return next((headline(record).get(metric) for record in reversed(run.records) if record.best), None)


def _kept_round(run: ComparedRun) -> float | None:
    return next((record.round for record in reversed(run.records) if record.best), None)


def _last(run: ComparedRun) -> dict[str, float]:
    return next((headline(record) for record in reversed(run.records) if record.committed), {})


def _rounds(run: ComparedRun) -> float:
    return max((record.round for record in run.records if record.committed), default=0)


def _seconds(run: ComparedRun) -> float:
    return sum(sum(record.seconds.values()) for record in run.records)


def _bytes(run: ComparedRun) -> float:
    return sum(record.bytes_up + record.bytes_down for record in run.records)


def _grams(run: ComparedRun) -> float:
    used = footprint(run.records, run.energy)
    used_alone = {"central": used.central, "local": used.computing}
    return used_alone.get(run.baseline, used.total) * run.energy.grams_per_kwh


def _to(target: Target, measure: Callable[[ComparedRun], float], run: ComparedRun) -> float | None:
    """Measures a run up to the first evaluation that reaches the target."""
    if not any(target.metric in record.evaluate for record in run.records):
        return None
    for place, record in enumerate(run.records, 1):
        if target.reached(record):
            return measure(replace(run, records=run.records[:place]))
    return math.inf


def _count(rounds: float) -> str:
    return f"{rounds:,.1f}".removesuffix(".0")
