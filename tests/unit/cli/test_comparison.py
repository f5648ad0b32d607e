"""The numbers of a comparison: means and ratios, curves over several seeds, and names that tell jobs apart."""

import math
import re
from pathlib import Path

import pytest

from umbel.report.charts import Series, lines, number
from umbel.report.compare_page import MOST_VARIANTS
from umbel.report.comparison import ComparedRun, Target, _grams, costs, curve, ratio, spent, summary
from umbel.report.energy.settings import Energy
from umbel.report.records import Record
from umbel.report.style import STYLE
from umbel.report.units import in_seconds
from umbel.runner.simulated.compare_jobs import names


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ([0.5], "0.5"),
        ([0.5, 0.5], "0.5"),
        ([0.81234, 0.79234], "0.8023 ± 0.014"),
        ([3.0, None, 5.0], "4 ± 1.4 (2 of 3)"),
        ([3.0, math.inf], "3 (1 of 2)"),
        ([math.inf, math.inf], "not reached"),
        ([None], "–"),
        ([], "–"),
    ],
)
def test_a_summary_says_how_many_runs_are_behind_it(values: list[float | None], said: str) -> None:
    assert summary(values, number) == said


def test_a_deviation_has_a_unit_of_its_own() -> None:
    assert summary([7200.0, 7800.0], in_seconds) == "2.08 h ± 7 min"


@pytest.mark.parametrize(
    ("values", "first", "said"),
    [
        ([2.0, 4.0], [6.0, 6.0], "0.5"),
        ([2.0, math.inf], [6.0, 6.0], "–"),
        ([2.0], [math.inf], "–"),
        ([None], [6.0], "–"),
        ([0.0], [0.0], "–"),
        ([], [], "–"),
    ],
)
def test_only_variants_that_always_reach_the_target_have_a_ratio(
    values: list[float | None], first: list[float | None], said: str
) -> None:
    assert ratio(values, first) == said


def evaluated(values: dict[int, float]) -> ComparedRun:
    return ComparedRun(1, [Record(round, 1, True, evaluate={"loss": value}) for round, value in values.items()], "")


def test_a_run_that_ends_early_leaves_the_curve_without_a_step() -> None:
    """Its last evaluation is in round 5, where the others have none."""
    runs = [evaluated({2: 8.0, 4: 6.0, 5: 1.0}), evaluated({2: 6.0, 4: 4.0, 6: 3.0})]
    assert list(curve(runs, "loss")) == [(2, [8.0, 6.0]), (4, [6.0, 4.0]), (6, [3.0])]
    assert list(curve(runs, "accuracy")) == []


def test_costs_add_up_over_the_rounds_with_abandoned_attempts() -> None:
    once = ComparedRun(1, [Record(1, 1, True, bytes_up=10), Record(2, 1, True, bytes_up=5)], "")
    twice = ComparedRun(2, [Record(1, 1, False, bytes_up=20), Record(1, 2, True, bytes_up=10)], "")
    _, moved, _ = costs()
    assert spent([once, twice], moved) == {1: 20, 2: 25}


def test_an_axis_of_time_has_whole_hours() -> None:
    chart = lines([Series("a", "", [(600, 0.1), (40_000, 0.2)])], in_seconds)
    assert all(f">{hours} h</text>" in chart for hours in (2, 4, 6, 8, 10))


def test_a_baseline_has_no_server() -> None:
    """Training on all data in the data centre costs what the clients' computing would cost there."""
    seconds, counts = {"gather": 0.0, "train": 3600.0, "evaluate": 0.0}, {"full": 1, "partial": 0, "declined": 0}
    record = Record(1, 1, True, invited=1, client_seconds=3600.0, seconds=seconds, counts=counts)
    energy = Energy()
    whole, central, local = (_grams(ComparedRun(1, [record], "", baseline=name)) for name in ("", "central", "local"))
    assert central == local  # the same work on the same hardware
    assert local == pytest.approx(energy.client_watts / 1000 * energy.grams_per_kwh)
    assert whole == pytest.approx(local + energy.server_watts * energy.pue / 1000 * energy.grams_per_kwh)


@pytest.mark.parametrize(("lower", "reached"), [(True, [False, True, True]), (False, [True, True, False])])
def test_a_target_is_reached_from_its_worse_side(lower: bool, reached: list[bool]) -> None:
    target = Target("loss", 0.5, lower)
    assert [target.reached(record) for record in evaluated({1: 0.6, 2: 0.5, 3: 0.4}).records] == reached


@pytest.mark.parametrize(
    ("jobs", "files", "told"),
    [
        (["avg", "prox"], ["/x/a.yaml", "/x/b.yaml"], ["avg", "prox"]),
        (["same", "same"], ["/x/a.yaml", "/x/b.yaml"], ["a", "b"]),
        (["same", "same"], ["/x/job.yaml", "/y/job.yaml"], ["x/job", "y/job"]),
        (["same", "same"], ["/x/a.yaml", "/x/a.yml"], ["x/a.yaml", "x/a.yml"]),
    ],
)
def test_names_are_as_short_as_possible(jobs: list[str], files: list[str], told: list[str]) -> None:
    assert names(jobs, [Path(file) for file in files]) == told


def test_every_line_has_a_colour_of_its_own() -> None:
    colours = re.findall(r"\.c-variant-\d { color: (\S+); }", STYLE)
    assert len(set(colours)) == len(colours) == MOST_VARIANTS
