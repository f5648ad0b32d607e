"""The baselines of ``spec.results.compareWith``, and what makes a silo's trial a baseline for a job."""

import hashlib
import json
import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

ALONE = "Alone"
BEST_ALONE = "BestAlone"
INITIAL = "Initial"
BASELINES = (ALONE, BEST_ALONE, INITIAL)
MIN_SILOS = 5  # from the mean, the interval and the count of fewer silos, one of them could work out the others' values
MIN_NAMED_SILOS = 2  # with spec.results.bySilo, where those values are published anyway

DATA = "data"  # the part of a setup that is the data digest; it is empty if the dataset has none
SETUP_TITLES = {
    "image": "the image",
    "code": "the module or command line",
    "config": "the config",
    "seed": "the seed",
    "rounds": "rounds.total",
    "initial": "the initial model",
    DATA: "the data",
}

Ranges = Mapping[str, tuple[float, float]]  # the lowest and the highest value, by metric
Setup = Mapping[str, str]  # what a training depends on: a text for some or all keys of `SETUP_TITLES`


@dataclass(frozen=True)
class BaselineMetrics:
    """A model's metrics on one silo's held-out examples.

    Attributes:
        data: The data digest, or "".
        withheld: The metrics that a per-silo table would not show.
    """

    data: str
    examples: int
    metrics: Mapping[str, float]
    withheld: Sequence[str] = ()

    def has_rows_of(self, other: BaselineMetrics) -> bool:
        return (self.data, self.examples) == (other.data, other.examples)


@dataclass(frozen=True)
class MetricExtremes:
    """The lowest and the highest value of each metric over a trial's rounds. A job says which of the two is better.

    Attributes:
        of_shown: The extremes among the values that a per-silo table would show.
    """

    of_all: Ranges = field(default_factory=dict)
    of_shown: Ranges = field(default_factory=dict)

    def add_round(self, metrics: Mapping[str, float], withheld: Collection[str] = ()) -> MetricExtremes:
        """Returns the extremes with one more evaluation."""
        finite = {name: float(value) for name, value in metrics.items() if math.isfinite(value)}
        shown = {name: value for name, value in finite.items() if name not in withheld}
        return MetricExtremes(_widen_ranges(self.of_all, finite), _widen_ranges(self.of_shown, shown))

    def keep_only(self, metrics: Collection[str]) -> MetricExtremes:
        of_all, of_shown = (
            {name: ends[name] for name in metrics if name in ends} for ends in (self.of_all, self.of_shown)
        )
        return MetricExtremes(of_all, of_shown)

    def select_best(self, directions: Mapping[str, int], *, by_silo: bool = False) -> dict[str, float]:
        """Returns the best value of each metric that has a direction."""
        ranges = self.of_shown if by_silo else self.of_all
        return {
            name: high if directions[name] > 0 else low for name, (low, high) in ranges.items() if directions.get(name)
        }


def _widen_ranges(ranges: Ranges, values: Mapping[str, float]) -> Ranges:
    widened = dict(ranges)
    for name, value in values.items():
        low, high = ranges.get(name, (value, value))
        widened[name] = (min(low, value), max(high, value))
    return widened


@dataclass(frozen=True)
class TrialMetrics:
    """What a silo's trial has measured.

    Attributes:
        last: The trial's last evaluation.
        extremes: None for a trial run by Umbel 0.7.
    """

    last: BaselineMetrics
    extremes: MetricExtremes | None = None

    def list_baselines(
        self, wanted: Collection[str], directions: Mapping[str, int], *, by_silo: bool
    ) -> dict[str, BaselineMetrics]:
        """Returns those of a job's ``wanted`` baselines that the trial gives, by name."""
        baselines = {ALONE: self.last} if ALONE in wanted else {}
        if BEST_ALONE in wanted and self.extremes is not None:
            best = self.extremes.select_best(directions, by_silo=by_silo)
            baselines[BEST_ALONE] = replace(self.last, metrics=best, withheld=())
        return baselines


def needs_trials(baselines: Collection[str] | None) -> bool:
    """Whether one of these baselines comes from the silos' trials."""
    return not {ALONE, BEST_ALONE}.isdisjoint(baselines or ())


def select_baselines(
    current: BaselineMetrics, baselines: Mapping[str, BaselineMetrics], *, by_silo: bool
) -> dict[str, float]:
    """Returns the values with which a silo may compare its ``current`` evaluation, by the names of `name_gain`."""
    return {
        name_gain(name, metric): value
        for name, baseline in baselines.items()
        if baseline.has_rows_of(current)
        for metric, value in baseline.metrics.items()
        if metric in current.metrics and not (by_silo and metric in (*current.withheld, *baseline.withheld))
    }


def name_gain(baseline: str, metric: str) -> str:
    """Returns the name under which a silo sends it. No metric's own name has a colon."""
    return f"{baseline}:{metric}"


def is_gain(name: str) -> bool:
    return ":" in name


def count_needed_silos(min_cohort: int, *, by_silo: bool = False) -> int:
    return MIN_NAMED_SILOS if by_silo else max(MIN_SILOS, min_cohort)


def name_initial_model(uri: str | None) -> str:
    """Identifies spec.model.initial for the silos. They get only a digest of the URI, which can contain a secret."""
    return "App" if uri is None else _digest(uri)


def describe_training(config: Mapping[str, object], seed: int, rounds: int, initial: str) -> dict[str, str]:
    """Returns the parts of a setup that a server sends to its silos.

    Args:
        initial: The result of ``name_initial_model``.
    """
    return {"config": _digest(config), "seed": str(seed), "rounds": str(rounds), "initial": initial}


def describe_code(image: str, code: str) -> dict[str, str]:
    """Returns the parts of a setup that an agent knows.

    Args:
        code: The module, or the script with its arguments.
    """
    return {"image": image, "code": _digest(code)}


def list_differences(trial: Setup, job: Setup) -> list[str]:
    """Returns the titles of those parts of the job's setup in which a trial differs."""
    return [title for part, title in SETUP_TITLES.items() if part in job and trial.get(part) != job[part]]


def _digest(value: object) -> str:
    # An API server stores a manifest's 1.0 as 1, and a trial reads the manifest's file.
    plain = json.loads(json.dumps(value), parse_float=_read_number)
    return hashlib.sha256(json.dumps(plain, sort_keys=True).encode()).hexdigest()[:32]


def _read_number(text: str) -> float:
    number = float(text)
    return int(number) if number.is_integer() else number
