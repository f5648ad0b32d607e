"""No small count follows from what one step publishes. The reader is an integer program over all possible tables."""

import itertools
import math

import numpy as np
import pandas as pd
import pytest
from analyses import LUNG, analyse, ends, lung
from scipy.optimize import LinearConstraint, milp

from umbel.analytics.report import text

LEAST = 11
INFEASIBLE = 2
SIDES = ("row", "column")


class Reader:
    """Has an unknown count for each kind of row. A mask selects kinds, and ``true`` is only for the test's checks."""

    def __init__(self, rows: pd.DataFrame, **values) -> None:
        index = pd.MultiIndex.from_product(values.values(), names=values)
        self.kinds = index.to_frame(index=False)
        self.true = rows.value_counts(list(values)).reindex(index, fill_value=0).to_numpy()
        self.everyone, self._facts, self._secrets = np.ones(len(index), bool), [], []

    def bound(self, mask, low, high=math.inf) -> None:
        assert low <= self.true @ mask <= high
        self._facts.append((np.asarray(mask, float), low, high))

    def read(self, mask, count, *, total=False) -> None:
        """A total of 0 is never suppressed."""
        if count is not None:
            self.bound(mask, count, count)
        elif total:
            self.bound(mask, 1)
        if 0 < self.true @ mask < LEAST:
            self._secrets.append(np.asarray(mask, float))

    def given_away(self) -> list[int]:
        """Returns the small counts that have the same value in every table that fits what was read."""
        facts = LinearConstraint(*map(np.array, zip(*self._facts, strict=True)))
        other_tables = []
        revealed = []
        for mask in self._secrets:
            count = self.true @ mask
            for above_or_below in ((count + 1, math.inf), (0, count - 1)):
                if any(round(table @ mask) != count for table in other_tables):
                    break
                search = milp(mask * 0, constraints=[facts, LinearConstraint(mask, *above_or_below)], integrality=1)
                if search.status != INFEASIBLE:
                    other_tables.append(search.x)
            if all(round(table @ mask) == count for table in other_tables):
                revealed.append(int(count))
        return revealed


def run(folder, rows, columns, kind, step):
    rows = rows.assign(silo=np.arange(len(rows)) % 3)
    return analyse(folder, rows, columns, {kind: step})["steps"][0]


def groups_of(reader, result):
    reader.read(reader.everyone, result["rows"])
    groups = [reader.kinds.g == it["level"] for it in result.get("groups", ())]
    for mask, group in zip(groups, result.get("groups", ()), strict=True):
        reader.read(mask, group["rows"], total=True)
    return [reader.everyone, *groups]


@pytest.mark.parametrize("seed", range(40))
def test_levels_by_group_and_cross_tables(tmp_path, seed):
    """Few kinds of rows occur, so that one table says much about another. The value -1 is missing."""
    random, values = np.random.default_rng(seed), {"g": [0, 1, 2], "a": [0, 1, 2, -1], "b": [0, 1, -1], "c": [0, 1, -1]}
    kinds = pd.DataFrame(itertools.product(*values.values()), columns=list(values))
    common = kinds[(kinds >= 0).all(axis=1)].sample(random.integers(4, 12), random_state=seed)
    rare = kinds.sample(random.integers(1, 4), random_state=seed + 1)
    rows = pd.concat(
        it.loc[it.index.repeat(random.integers(*sizes, len(it)))] for it, sizes in ((common, (11, 40)), (rare, (1, 9)))
    )
    pairs = random.permutation(list(itertools.permutations(values, 2)))[: random.integers(1, 6)].tolist()
    step = {"crosstabs": [{"rows": a, "columns": b} for a, b in pairs]} | ({"by": "g"} if seed % 4 else {})
    columns = {name: {"levels": [it for it in own if it >= 0], "missing": [-1]} for name, own in values.items()}
    result, reader = run(tmp_path, rows, columns, "describe", step), Reader(rows, **values)
    groups = groups_of(reader, result)
    for column in result["columns"]:
        for group, summary in zip(groups, [column["all"], *column.get("groups", ())], strict=True):
            own = reader.kinds[column["name"]]
            reader.read(group & (own >= 0), summary["count"])
            for level, count in zip([*column["levels"], -1], [*summary["counts"], summary["missing"]], strict=True):
                reader.read(group & (own == level), count, total=group is reader.everyone)
    for table in result["crosstabs"]:
        down, across = ([reader.kinds[table[f"{it}s"]] == at for at in [*table[f"{it}Levels"], -1]] for it in SIDES)
        for mask, count in zip(down + across, table["rowTotals"] + table["columnTotals"], strict=True):
            reader.read(mask, count, total=True)
        for (row, column), count in zip(itertools.product(down, across), np.ravel(table["counts"]), strict=True):
            reader.read(row & column, count)
    assert reader.given_away() == []


@pytest.mark.parametrize("seed", range(40))
def test_histograms_and_percentiles_beside_a_few_missing_values(tmp_path, seed):
    random = np.random.default_rng(seed)
    groups = np.repeat([0, 1, 2], [random.integers(60, 200), random.integers(20, 90), random.choice([0, 2, 10, 40])])
    rows = pd.DataFrame({"g": groups, "x": random.normal(50 + 3 * groups, 6).round(seed % 2)})
    rows.loc[random.choice(len(rows), random.choice([0, 1, 1, 1, 2, 10, 14]), replace=False), "x"] = np.nan
    step = {"columns": ["x"]} | ({"by": "g"} if seed % 3 == 0 else {})
    result = run(tmp_path, rows, {"g": {"levels": [0, 1, 2]}, "x": {}}, "describe", step)
    summaries = [result["columns"][0]["all"], *result["columns"][0].get("groups", ())]
    intervals = [it for own in summaries for it in own.get("histogram", []) + own.get("percentiles", [])]
    starts = np.unique([-math.inf, math.inf, *(end for it in intervals for end in ends(it))])  # inf is missing
    binned = rows.assign(x=starts[np.searchsorted(starts, rows.x.fillna(math.inf), "right") - 1])
    reader = Reader(binned, g=[0, 1, 2], x=starts)
    x = reader.kinds.x
    for group, summary in zip(groups_of(reader, result), summaries, strict=True):
        present = group & (x < math.inf)
        reader.read(present, summary["count"])
        reader.read(group & ~present, summary["missing"], total=group is reader.everyone)
        for it in summary.get("histogram", ()):
            reader.read(group & x.between(*ends(it), "left"), it["count"])
            reader.bound(group & x.between(*ends(it), "left"), LEAST if it["count"] is None else 0)
        for it in summary.get("percentiles", ()):
            (low, high), share = ends(it), int(it["percent"])  # the rank is (rows - 1) * share / 100
            reader.bound(group & x.between(low, high, "left"), LEAST)
            reader.bound(share * present - 100 * (group & (x < low)), share)
            reader.bound(100 * (group & (x < high)) - share * present, 100 - share)
    assert reader.given_away() == []


@pytest.mark.parametrize("seed", range(20))
def test_survival(tmp_path, seed):
    """The reader takes it that a curve tells its group's rows, and the events between its points."""
    random = np.random.default_rng(seed)
    groups = np.repeat([0, 1, 2], [random.integers(60, 300), random.integers(30, 90), random.choice([0, 3, 20, 60])])
    events = random.random(len(groups)) < random.choice([0.1, 0.5, 0.8, 0.97], 3)[groups]
    rows = pd.DataFrame({"g": groups, "event": 1 * events, "time": random.integers(1, 13, len(groups))})
    rows["x"] = random.normal(size=len(rows))
    step = {"time": "time", "event": "event", "by": "g", "interval": 1, "formula": "x" if events.sum() >= 11 else None}
    result = run(tmp_path, rows, {"g": {"levels": [0, 1, 2]}, "event": {}, "time": {}, "x": {}}, "survival", step)
    reader = Reader(rows, g=[0, 1, 2], event=[0, 1], time=range(1, 13))
    event, time = reader.kinds.event == 1, reader.kinds.time
    reader.read(reader.everyone, result["rows"])
    reader.read(event, (result["cox"] or {}).get("events"))
    for curve in result["curves"]:
        group = reader.kinds.g == curve["level"]
        known = [point for point in curve["points"] + curve["times"] if point["survival"] is not None]
        points = sorted(known, key=lambda point: point["time"])
        reader.read(group, reader.true @ group if points else curve["rows"], total=True)
        reader.read(group & event, curve["events"])
        reader.read(group & ~event, None)
        for point in points:
            reader.read(group & (time > point["time"]), point["atRisk"])
            reader.read(before := group & event & (time <= point["time"]), reader.true @ before)
        for start, stop in itertools.combinations([0, *(it["time"] for it in points), math.inf], 2):
            for outcome in (event, ~event):
                reader.read(group & outcome & time.between(start, stop, "right"), None)
    assert reader.given_away() == []


@pytest.mark.parametrize(("ungrouped", "incomplete"), [(3, 30), (20, 23), (3, 0)])
def test_dropped_rows_do_not_add_up_to_a_small_count(tmp_path, ungrouped, incomplete):
    """The curves and the Cox model each split the same 228 rows into those that they use and those that they drop."""
    table = lung()
    table.loc[: ungrouped - 1, "sex"] = table.loc[: incomplete - 1, "age"] = np.nan
    step = {"survival": {"time": "time", "event": "status", "by": "sex", "formula": "age"}}
    result = analyse(tmp_path, table, LUNG, step)
    (curves,) = result["steps"]
    assert curves["rows"] == 228 - ungrouped
    assert None in (curves["cox"]["rows"], curves["cox"]["dropped"])
    assert None in (curves["dropped"], curves["cox"]["dropped"])
    assert ("At least 11 further rows were dropped" in " ".join(text(result).split())) == (incomplete > 0)


def test_the_dispersion_does_not_give_away_the_rows_of_a_model(tmp_path):
    steps = {"describe": {"columns": ["ph.ecog"]}}, {"glm": {"formula": "age ~ `ph.ecog`"}}
    _, model = analyse(tmp_path, lung(), LUNG, *steps)["steps"]
    assert (model["rows"], model["deviance"]) == (None, None)  # deviance / dispersion is the rows less the parameters
