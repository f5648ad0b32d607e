"""The baselines of ``spec.results.compareWith``, and what makes a silo's trial a baseline for a job."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

ALONE = "Alone"
INITIAL = "Initial"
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

Setup = Mapping[str, str]  # what a training depends on: a text for some or all keys of `SETUP_TITLES`


@dataclass(frozen=True)
class BaselineMetrics:
    """How a model did on one silo's held-out examples.

    ``data``: the data digest, or "". ``withheld``: the metrics that a table by silo would not show.
    """

    data: str
    examples: int
    metrics: Mapping[str, float]
    withheld: Sequence[str] = ()

    def has_rows_of(self, other: BaselineMetrics) -> bool:
        return (self.data, self.examples) == (other.data, other.examples)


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
    """Returns the parts of a setup that a server tells its silos. ``initial``: from `name_initial_model`."""
    return {"config": _digest(config), "seed": str(seed), "rounds": str(rounds), "initial": initial}


def describe_code(image: str, code: str) -> dict[str, str]:
    """Returns the parts of a setup that an agent knows. ``code``: the module, or the script with its arguments."""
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
