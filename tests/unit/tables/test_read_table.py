"""Clients and programs read their table as an analysis does."""

from pathlib import Path

import pandas as pd
import pytest

import umbel
from umbel.common.contracts.failure_report import Failure

TEXT = "Größe;sex;seen\n1,5;W;25.01.2020\n1,7;;\n"
SITE = {"localNames": {"height": "Größe"}, "localValues": {"height": {"factor": 100}, "sex": {"codes": {"W": "f"}}}}
COLUMNS = {"sex": {"levels": ["m", "f"]}, "seen": {"date": True}, "height": {}, "half": {"compute": "height / 2"}}
CLIENT = """
import numpy as np
import umbel

class Mean(umbel.Client):
    def initial(self, ctx):
        return {"mean": np.zeros(1, np.float32)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        return umbel.Update({"mean": np.float32([umbel.read_table(ctx).height.mean()])})

app = Mean()
"""
JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: heights}
spec:
  app: {client: "heights:app", config: {columns: {height: {}}}}
  rounds: {total: 1}
  evaluation: {everyRounds: 0}
  privacy: {minCohort: 1, allowSmallCohort: true}
  silos: [{name: a, dataset: rows}]
"""


@pytest.fixture
def path(tmp_path):
    (tmp_path / "t.csv").write_text(TEXT, "utf-8")
    return tmp_path / "t.csv"


def test_a_client_and_a_question_get_the_columns_of_the_job(path):
    seen, sex = pd.to_datetime(["2020-01-25", None]).as_unit("s"), pd.Categorical(["f", None], ["m", "f"])
    expected = pd.DataFrame({"half": [75.0, 85.0], "height": [150.0, 170.0], "seen": seen, "sex": sex})
    for ctx in (
        umbel.Context(dataset=umbel.Dataset("t", path, SITE), config={"columns": COLUMNS}),
        umbel.QuestionContext(dataset=umbel.Dataset("t", path), table=SITE, analysis={"columns": COLUMNS}),
    ):
        pd.testing.assert_frame_equal(umbel.read_table(ctx), expected)


@pytest.mark.parametrize(
    ("columns", "message"),
    [
        (None, "no columns are declared"),
        ({"sex": {"level": [1]}}, "columns.sex.level"),
        ({"sex": {}, "x": {"compute": "sex +"}}, "columns.x.compute"),
        ({"seen": {"date": True}}, "does not offer seen"),
    ],
)
def test_columns_that_cannot_be_read(path, columns, message):
    with pytest.raises(umbel.UmbelError, match=message):
        umbel.read_table(umbel.QuestionContext(dataset=umbel.Dataset("t", path), table={"columns": ["sex"]}), columns)


def test_a_folder_can_have_several_tables_and_a_fault_in_one_is_the_datas(path):
    (path.parent / "test.csv").write_text("Größe,sex\n2,W\n", "utf-8")
    ctx = umbel.Context(dataset=umbel.Dataset("t", path.parent, SITE))
    assert umbel.read_table(ctx, {"height": {}}, file="test.csv").height.tolist() == [200]
    for file in ("test.csv", "absent.csv"):
        with pytest.raises(umbel.UmbelError) as raised:
            umbel.read_table(ctx, {"weight": {}}, file=file)
        assert Failure.of(raised.value).reason == "Data"


@pytest.mark.parametrize("command", ["simulate", pytest.param("run", marks=pytest.mark.process)])
def test_the_settings_reach_a_client_that_trains(tmp_path, path, command):
    (tmp_path / "heights.py").write_text(CLIENT)
    (job := tmp_path / "job.yaml").write_text(JOB)
    run = getattr(umbel, command)(job, data={"rows": str(path)}, table=SITE, out=tmp_path / "run", quiet=True)
    assert run.model["mean"].tolist() == [160]


def test_a_column_that_is_not_on_offer_is_refused_before_a_run_begins(tmp_path, path):
    job = Path(__file__).parents[3] / "examples/analysis/survival.yaml"
    with pytest.raises(umbel.UmbelError, match="does not offer time"):
        umbel.run(
            job, data=dict.fromkeys(["one", "two", "three"], path), table={"columns": ["age"]}, out=tmp_path / "run"
        )
    assert not (tmp_path / "run").exists()
