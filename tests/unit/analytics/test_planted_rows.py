"""A few rows are planted in a table, and a reader tries to get their outcome back from everything that a job publishes.

The reader knows all columns but the outcome. Each published mean or linear model gives sums of the outcome with known
weights, and the reader looks for a combination of them that has only the planted rows. With `minExamples` 1 it finds
one.
"""

import numpy as np
import pandas as pd
import patsy
import pytest
from analyses import analyse

from umbel.analytics.report import page, text
from umbel.sdk.questions import ProgramError

LEVELS = {"levels": ["p", "q"]}
COLUMNS = {"y": {}, "x": {}, "u": {}, "v": {}, "a": LEVELS, "b": LEVELS}
HARMLESS = {"describe": {"columns": ["y"]}}

# How the rows where `few` is true differ from the others, and the steps that would reveal them.
PLANTS = {
    "two factors that nearly agree": ({"b": "where(few, 'q', a)"}, [{"glm": {"formula": "y ~ a + b + x"}}]),
    "any code for a rare value": ({"u": "where(few, 1, 2) * scale"}, [{"glm": {"formula": "y ~ x + u"}}]),
    "a sum of two columns": ({"u": "3 * x - v + few"}, [{"glm": {"formula": "y ~ x + u + v + a"}}]),
    "a square": ({"u": "where(few, 0, where(x > 0, 1, -1))"}, [{"glm": {"formula": "y ~ u + I(u^2)"}}]),
    "no intercept": ({"u": "1 - few"}, [{"glm": {"formula": "y ~ u - 1"}}]),
}


def table_of(seed: int, size: int = 0) -> tuple[pd.DataFrame, np.ndarray]:
    """Returns ordinary rows, and which of them to change. Those all have the level p."""
    random = np.random.default_rng(seed)
    count = int(random.integers(150, 400))
    rows = pd.DataFrame({name: random.normal(size=count).round(3) for name in "xuv"})
    rows = rows.assign(
        a=random.choice(["p", "q"], count), b=random.choice(["p", "q"], count), silo=np.arange(count) % 3
    )
    if not size:  # the seeds take turns with the smallest size, the largest, and one between them
        size = (1, 10, random.integers(2, 10))[seed % 3]
    chosen = random.choice(np.flatnonzero(rows.a == "p"), size, replace=False)
    return rows.assign(y=random.normal(5000, 900, count).round(2)), np.isin(np.arange(count), chosen)


def planted(plant: str, seed: int, size: int = 0) -> tuple[pd.DataFrame, np.ndarray, list[dict]]:
    rows, few = table_of(seed, size)
    changes, steps = PLANTS[plant]
    names = {name: rows[name].to_numpy() for name in rows} | {
        "few": few,
        "where": np.where,
        "scale": 10.0 ** (seed - 1),
    }
    steps = [HARMLESS, *steps]
    return rows.assign(**{name: eval(it, names) for name, it in changes.items()}), few, steps  # noqa: S307


def published_sums(rows: pd.DataFrame, result: dict):
    """Yields weights for the rows, and the sum of the outcome with these weights."""
    for step in (it for it in result["steps"] if "failed" not in it):
        used = rows.query(step["where"]) if step["where"] else rows
        if step["step"] == "glm":
            design = patsy.dmatrix(step["formula"].partition("~")[2].replace("^", "**"), used, return_type="dataframe")
            fitted = design @ pd.Series(
                {it["term"].replace("^", " ** "): it["estimate"] for it in step["coefficients"]}
            )
            yield from ((it.reindex(rows.index, fill_value=0), it @ fitted) for _, it in design.items())
            continue
        groups = [used[used[step["by"]] == it["level"]] for it in step.get("groups", ())]
        (column,) = step["columns"]
        for group, it in zip(
            [pd.concat(groups or [used]), *groups], [column["all"], *column.get("groups", ())], strict=True
        ):
            if "mean" in it:
                yield 1.0 * rows.index.isin(group.index), it["mean"] * len(group)


def recovers(rows: pd.DataFrame, few: np.ndarray, result: dict) -> bool:
    weights, sums = map(np.array, zip(*published_sums(rows, result), strict=True))
    combination = np.linalg.lstsq(weights.T, 1.0 * few, rcond=None)[0]
    return bool(combination @ sums == pytest.approx(rows.y[few].sum(), abs=1e-3))


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("plant", PLANTS)
def test_planted_rows_do_not_come_back(plant: str, seed: int, tmp_path) -> None:
    rows, few, steps = planted(plant, seed)
    result = analyse(tmp_path, rows, COLUMNS, *steps)
    assert not recovers(rows, few, result)
    *earlier, last = result["steps"]
    assert not any("failed" in step for step in earlier)
    assert "than 11" in last["failed"]
    assert recovers(rows, few, analyse(tmp_path, rows, COLUMNS, *steps, min_examples=1))


@pytest.mark.parametrize("plant", PLANTS)
def test_a_planted_center_of_four_does_not_come_back_from_the_sum(plant: str, tmp_path) -> None:
    rows, few, steps = planted(plant, 3, size=4)
    rows.loc[few, "silo"] = 3
    result = analyse(tmp_path, rows, COLUMNS, *steps, settings={"rulesApplyTo": "Sum"})
    assert result["steps"][0]["rows"] == len(rows)
    assert not recovers(rows, few, result)
    assert "than 11" in result["steps"][-1]["failed"]


@pytest.mark.parametrize("plant", PLANTS)
def test_enough_rows_are_published(plant: str, tmp_path) -> None:
    rows, few, steps = planted(plant, 0, size=11)
    assert recovers(rows, few, analyse(tmp_path, rows, COLUMNS, *steps))


@pytest.mark.parametrize(
    ("size", "change", "step", "message"),
    [
        (1, "u = u + 1000 * few", {"formula": "y ~ u"}, "a row has a leverage of 0.95"),
        (1, "u = 1 + 1e5 * few", {"formula": "y ~ a", "weights": "u"}, "a row has a leverage of 0.95"),
        (6, "u = 5 + few * 2 ** few.cumsum()", {"formula": "y ~ x + u"}, "singled out by u,"),
        (2, "u = silo + few", {"formula": "y ~ x + u", "adjustForSilo": True}, "singled out by u,"),
        (10, "y = 3 + few", {"formula": "y ~ x"}, "y is the same in all but fewer than 11"),
        (3, "y = 70 + few * x", {"formula": "y ~ a"}, "y is the same in all but fewer than 11"),
        (4, "y = 1 * (few | (a == 'q') & (x > 0))", {"formula": "y ~ a + v", "family": "Binomial"}, r"level of a\[T.q"),
        (4, "y = 7 - (few | (a == 'q') & (x > 0))\nu = 2 + (a == 'q')", {"formula": "y ~ u"}, "at a level of u,"),
    ],
)
def test_a_model_that_would_reveal_rows_is_refused(size: int, change: str, step: dict, message: str, tmp_path) -> None:
    rows, few = table_of(0, size)
    with pytest.raises(ProgramError, match=message):
        analyse(tmp_path, rows.assign(few=few).eval(change, engine="python"), COLUMNS, {"glm": step})


def test_a_cox_model_is_checked_too(tmp_path) -> None:
    rows, few = table_of(1, 5)
    rows = rows.assign(u=2 + few, v=1)
    with pytest.raises(ProgramError, match="singled out by u,"):
        analyse(tmp_path, rows, COLUMNS, {"survival": {"time": "y", "event": "v", "formula": "x + u"}})


@pytest.mark.parametrize(
    ("change", "shown"),
    [
        ("u = 2 - few", []),
        ("u = 40 + few * x", []),
        ("u = 0.25 + (few | (a == 'q') & (x > 0))", ["all"]),
        ("u = 0.25 + (~few & (a == 'p') | (a == 'q') & (x > 0))", ["all"]),
        ("u = 1 * (x > 0)", ["all", "p", "q"]),
    ],
)
def test_a_mean_that_is_a_small_count_is_suppressed(change: str, shown: list[str], tmp_path) -> None:
    rows, few = table_of(2, 3)
    step = {"describe": {"columns": ["u", "y"], "by": "a", "correlations": True}}
    result = analyse(tmp_path, rows.assign(few=few).eval(change, engine="python"), COLUMNS, step)
    (described,) = result["steps"]
    column = described["columns"][0]
    summaries = dict(zip(["all", "p", "q"], [column["all"], *column["groups"]], strict=True))
    assert [name for name, summary in summaries.items() if "mean" in summary] == shown
    assert (described["correlations"]["values"][0][1] is not None) == ("all" in shown)
    for report in text(result), page("job", result):
        assert ("* Suppressed" in report) == (len(shown) < len(summaries))


def test_the_cross_tables_of_a_step_are_suppressed_together(tmp_path) -> None:
    """Each of the three tables is safe by itself, but two of them bound the cells of the third."""
    kinds = {"ppq": 3, "pqq": 40, "qpp": 30, "qqr": 20, "rpp": 30, "rpq": 20, "rqr": 40}
    rows = pd.DataFrame([[*it] for it, count in kinds.items() for _ in range(count)], columns=[*"abc"])
    rows["silo"] = rows.index % 3
    pairs = [{"rows": first, "columns": second} for first, second in ("ab", "ac", "bc")]

    def tables(*steps: list[dict]) -> list[dict]:
        described = [{"describe": {"columns": ["a"], "crosstabs": it}} for it in steps]
        result = analyse(tmp_path, rows, {it: {"levels": [*"pqr"]} for it in "abc"}, *described)
        return [table for step in result["steps"] for table in step["crosstabs"]]

    together = tables(pairs)
    assert [tables([it])[0] for it in pairs] != together
