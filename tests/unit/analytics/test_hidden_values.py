"""Results in which no count is small, but from which a reader could compute one row's value."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest
from analyses import analyse

from umbel.sdk.questions import ProgramError

COLUMNS = {"id": {}, "age": {}, "cost": {}}
MEAN = {"describe": {"columns": ["x"]}}


def patients(seed: int = 0) -> pd.DataFrame:
    random, number = np.random.default_rng(seed), np.arange(150)
    age, cost = random.integers(20, 90, 150), random.uniform(1000, 9000, 150).round()
    return pd.DataFrame({"id": number, "silo": number % 3, "age": age, "cost": cost})


@pytest.mark.parametrize(
    "compute",
    [
        "(age > 50) + cost * (id == 7) / 100000",
        "if(id == 7, cost, 100000 * (age > 50)) / 100000",
        "age + max(1 - abs(id - 7), 0) * cost / 100000",
        "age + (cost / 100000) ^ (id == 7)",
        "age + hidden",
    ],
)
def test_a_value_in_the_last_digits_of_a_mean(compute: str, tmp_path) -> None:
    rows, columns = patients(), COLUMNS | {"x": {"compute": compute}, "hidden": {"compute": "cost * (id == 7) / 1e5"}}
    (unchecked,) = analyse(tmp_path, rows, columns, MEAN, min_examples=1)["steps"]
    assert unchecked["columns"][0]["all"]["mean"] * 150 % 1 * 100000 == pytest.approx(rows.cost[7])
    with pytest.raises(ProgramError, match="a part of the expression for x affects fewer than 11 rows"):
        analyse(tmp_path, rows, columns, MEAN)


@pytest.mark.parametrize("model", [{"offset": "x"}, {"weights": "x"}, {"formula": "age ~ x"}])
def test_a_value_in_a_column_of_a_model(model: dict, tmp_path) -> None:
    columns = COLUMNS | {"x": {"compute": "1 + (id > 50) + cost * (id == 7) / 100000"}}
    with pytest.raises(ProgramError, match="a part of the expression for x"):
        analyse(tmp_path, patients(), columns, {"glm": {"formula": "age ~ 1"} | model})


@pytest.mark.parametrize(
    "compute", ["age + 6 * (id < 3)", "min(id, 146)", "if(id > 0, cost / id, 0)", "age + cost * (id < 11) / 1000"]
)
def test_scores_caps_and_guards_are_published(compute: str, tmp_path) -> None:
    (step,) = analyse(tmp_path, patients(), COLUMNS | {"x": {"compute": compute}}, MEAN)["steps"]
    assert "mean" in step["columns"][0]["all"]


def test_a_column_under_a_second_name(tmp_path) -> None:
    steps = MEAN, {"describe": {"columns": ["cost"], "where": "id != 7"}}
    _, second = analyse(tmp_path, patients(), COLUMNS | {"x": {"from": "cost"}}, *steps)["steps"]
    assert "together reveal fewer than 11 rows" in second["failed"]


@pytest.mark.parametrize(("seed", "missing", "secret"), [(1, "age", "cost"), (2, "cost", "age")])
def test_a_regression_line_passes_through_the_means(seed: int, missing: str, secret: str, tmp_path) -> None:
    rows, steps = patients(seed), [{"describe": {"columns": ["age", "cost"]}}, {"glm": {"formula": "cost ~ age"}}]
    lone, many = (rows.assign(**{missing: rows[missing].where(rows.id >= count)}) for count in (1, 11))
    described, model = analyse(tmp_path, lone, COLUMNS, *steps, min_examples=1)["steps"]
    means = {it["name"]: it["all"]["mean"] for it in described["columns"]}
    intercept, slope = (it["estimate"] for it in model["coefficients"])
    in_model = {"cost": intercept + slope * means["age"], "age": (means["cost"] - intercept) / slope}
    assert 150 * means[secret] - 149 * in_model[secret] == pytest.approx(rows[secret][0])
    for order in (steps, steps[::-1]):
        assert f"the {secret} of fewer than 11 rows" in analyse(tmp_path, lone, COLUMNS, *order)["steps"][1]["failed"]
    assert "failed" not in analyse(tmp_path, many, COLUMNS, *steps)["steps"][1]
