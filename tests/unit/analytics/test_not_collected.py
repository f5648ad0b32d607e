"""A silo that never recorded a variable sits out the steps that use it, and only those."""

from __future__ import annotations

from dataclasses import replace

import pandas as pd
import pytest
from analyses import COHORT, cohort, contexts

from umbel import analytics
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
    offer = {"columns": [*COHORT], "allowRoundedResults": True}
    *silos, last = contexts(tmp_path, table, columns, steps, {"results": results}, table=offer)
    pd.read_csv(last.dataset.path).drop(columns="cost").to_csv(last.dataset.path, index=False)
    silos.append(replace(last, table=offer | {"columns": [*COHORT.keys() - {"cost"}], "notCollected": ["cost"]}))
    found = run_in_process(analytics.program, analytics.app, silos).result["steps"]
    assert [(step["silos"], step["rows"], step.get("leftOut")) for step in found] == [
        (4, 600, None),
        *[(3, 450, 150)] * 3,
        (4, 600, None),
    ]
    assert found[1]["columns"][0]["all"]["mean"] == pytest.approx(table.cost[table.silo < 3].mean(), abs=0.05)


def test_the_hint_names_no_other_variable(tmp_path):
    (path := tmp_path / "t.csv").write_text("weight,apgar1\n3300,7\n")
    with pytest.raises(TableError, match="list it in `notCollected`") as caught:
        Table.open(path, {"weight": {}, "apgar5": {}})
    assert "apgar5: apgar1" not in caught.value.text
