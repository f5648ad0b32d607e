"""An exact survival step gives no small count, and still equals lifelines."""

import math

import numpy as np
import pytest
from analyses import COHORT, cohort, contexts
from lifelines import KaplanMeierFitter
from scipy.optimize import Bounds, LinearConstraint, milp

from umbel import analytics
from umbel.core.questions.in_process import run_in_process
from umbel.sdk.questions import ProgramError

pytestmark = pytest.mark.filterwarnings("ignore:Starting with pandas version 4.0 all arguments")  # in lifelines

CURVE = {"time": "days", "event": "died", "resolution": 1}
COLUMNS = COHORT | {"sex": {"levels": [0, 1]}}
SOLVED = 0  # a status of SciPy's `milp`
INFEASIBLE = 2
ARM = {"by": "treated"}


def planted(seed, rows=300):
    """A few events and a few censored rows lie between the days 200 and 203."""
    random, table = np.random.default_rng(seed), cohort(rows)
    table["days"], table["sex"] = np.ceil(table.days * random.uniform(0.7, 1.3, rows)), random.integers(0, 2, rows)
    few = random.choice(rows, random.integers(2, 8), replace=False)
    table.loc[few, "days"], table.loc[few, "died"] = 202, np.arange(len(few)) % 2
    return table


def run(folder, table, job, app=analytics.app, settings=None, **options):
    silos = contexts(folder, table, COLUMNS, [{"survival": CURVE | step} for step in job], settings)
    return run_in_process(analytics.program, app, silos, **options)


def curves(table, result):
    """Yields each curve with its rows and its published estimates."""
    for step in result["steps"]:
        for curve in step["curves"]:
            rows = table.eval(step["where"] or "days > 0") & (
                table[step["by"]] == curve["level"] if step["by"] else True
            )
            yield curve, rows, [it for it in curve["points"] + curve["times"] if it["survival"] is not None]


def gives_a_small_count(table, result):
    """Searches all linear combinations of the published counts for one that counts from 1 to 10 rows."""
    counted = []
    for curve, rows, points in curves(table, result):
        times = [it["time"] for it in points]
        if curve["events"] is not None:  # the total counts the events up to any time
            times.append(math.inf)
        counted += [rows, *(rows & (table.died == 1) & (table.days <= time) for time in times)]
        counted += [rows & (table.days > it["time"]) for it in points if it["atRisk"] is not None]
    cells, sizes = np.unique(np.array(counted, float).T, axis=0, return_counts=True)
    weights = np.zeros(len(counted))  # the unknowns are these, and whether each cell is in the set
    equal = LinearConstraint(np.hstack([cells, -np.eye(len(cells))]), 0, 0)
    size = np.r_[weights, sizes]
    bounds = Bounds(np.where(size, 0, -np.inf), np.where(size, 1, np.inf))
    search = milp(0 * size, constraints=[equal, LinearConstraint(size, 1, 10)], integrality=size > 0, bounds=bounds)
    assert search.status in (SOLVED, INFEASIBLE)
    return search.status == SOLVED


@pytest.mark.parametrize("late", [0, 3])
def test_the_last_day_of_a_fixed_follow_up_has_its_estimate(late, tmp_path):
    table = planted(0)
    survivors = table.index[table.days > 365]
    table.loc[survivors, ["days", "died"]] = 365, 0
    table.loc[survivors[:late], "days"] = 370
    result = run(tmp_path, table, [ARM | {"times": [365]}]).result
    for curve, rows, _ in curves(table, result):
        (last,) = curve["times"]
        assert last["survival"] == pytest.approx(
            KaplanMeierFitter().fit(table.days[rows], table.died[rows]).predict(365)
        )
        assert not last["atRisk"]
        assert "atRiskAtLeast" not in last
    assert not gives_a_small_count(table, result)


def test_a_center_of_four_counts_under_the_rules_on_the_sum(tmp_path):
    table, job = planted(0), [ARM | {"times": [200, 203], "formula": "treated + age", "weights": "w"}]
    table.loc[table.days.sub(202).abs().nsmallest(4).index, "silo"] = 3
    result = run(tmp_path, table, job, settings={"rulesApplyTo": "Sum"}).result
    assert [step["rows"] for step in result["steps"]] == [300]
    assert not gives_a_small_count(table, result)


@pytest.mark.parametrize(("level", "fields"), [("I", {}), ("III", {"weights": "w"})])
def test_a_cox_model_does_not_give_the_few_events_of_a_level(level, fields, tmp_path):
    table, job = planted(0), [{"formula": "age + stage"} | fields]
    deaths = table.index[(table.stage == level) & (table.died == 1)]
    table.loc[deaths[11:], "died"] = 0
    assert run(tmp_path, table, job).result["steps"][0]["cox"]["coefficients"]
    table.loc[deaths[3:], "died"] = 0
    with pytest.raises(ProgramError, match="died has fewer than 11 rows at a level of stage"):
        run(tmp_path, table, job)
