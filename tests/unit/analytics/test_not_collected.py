"""A silo that never recorded a variable sits out the steps that use it, and only those."""

from dataclasses import replace

import pandas as pd
import pytest
from analyses import COHORT, cohort, contexts

from umbel import analytics
from umbel.analytics.report import text
from umbel.core.questions.in_process import run_in_process
from umbel.tables.errors import TableError
from umbel.tables.table import Table


@pytest.mark.parametrize("results", ["Exact", "Rounded"])
def test_a_silo_sits_out_the_steps_that_use_the_column(tmp_path, results):
    table = cohort().assign(silo=lambda it: it.index % 4)
    columns = COHORT | {"billed": {"compute": "coalesce(cost, 0)"}}
    steps = [
        {"describe": {"columns": ["age"]}},
        {"describe": {"columns": ["billed", "age"]}},
        {"describe": {"columns": ["visits"], "where": "cost is missing or cost > 0"}},
        {"glm": {"formula": "visits ~ cost"}},
        {"survival": {"time": "days", "event": "died", "formula": "age"}},
    ]
    offer = {"columns": [*COHORT], "allowExactResults": True}
    *silos, last = contexts(tmp_path, table, columns, steps, {"results": results}, table=offer)
    pd.read_csv(last.dataset.path).drop(columns="cost").to_csv(last.dataset.path, index=False)
    silos.append(replace(last, table=offer | {"columns": [*COHORT.keys() - {"cost"}], "notCollected": ["cost"]}))
    result = run_in_process(analytics.program, analytics.app, silos).result
    found = result["steps"]
    assert " ".join(text(result).split()).count("The other had not collected cost. That leaves out 150 rows.") == 3
    everyone = {"silos": 4, "rows": 600, "leftOut": None}
    with_cost = {"silos": 3, "rows": 450, "leftOut": 150}
    bases = [{key: step.get(key) for key in everyone} for step in found]
    assert bases == [everyone, with_cost, with_cost, with_cost, everyone]
    assert found[1]["columns"][0]["all"]["mean"] == pytest.approx(table.cost[table.silo < 3].mean(), abs=0.05)


def lacking_and_small(folder, app=analytics.app, **terms):
    """Of five silos, one lacks the cost, and one has five rows. Returns the console's text."""
    table = cohort().assign(silo=lambda it: (it.index % 4).where(it.index >= 5, 4))
    steps = [{"describe": {"columns": ["age"]}}, {"glm": {"formula": "visits ~ cost + age + stage"}}]
    first, *others = contexts(folder, table, COHORT, steps, **terms)
    silos = [replace(first, table={"allowExactResults": True, "notCollected": ["cost"]}), *others]
    return " ".join(text(run_in_process(analytics.program, app, silos).result).split())


def test_each_reason_for_sitting_out_is_given(tmp_path):
    report = lacking_and_small(tmp_path)
    assert "from 4 of 5 silos. The other had fewer than 11 usable rows." in report
    assert "Of the others, 1 had not collected cost, and 1 had fewer than 15 usable rows." in report
    report = lacking_and_small(tmp_path, min_cohort=4)
    assert "minCohort is 4; 1 of the silos has not collected cost, so remove that from the step" in report


def test_the_hint_names_no_other_variable(tmp_path):
    (path := tmp_path / "t.csv").write_text("weight,apgar1\n3300,7\n")
    with pytest.raises(TableError, match="list it in `notCollected`") as caught:
        Table.open(path, {"weight": {}, "apgar5": {}})
    assert "apgar5: apgar1" not in caught.value.text
