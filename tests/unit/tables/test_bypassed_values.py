"""A job that scales a feature fails if its code ignores the site's conversion of that feature."""

import pytest

import umbel

CLIENT = """
import numpy as np
import pandas as pd
import umbel

class Mean(umbel.Client):
    def initial(self, ctx):
        return {"mean": np.ones(1, np.float32)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        table = umbel.read_table(ctx, {"height": {}}) if ctx.config["converts"] else pd.read_csv(ctx.dataset.path)
        return umbel.Update({"mean": np.float32([ctx.data.scale(table).height.mean()])})

app = Mean()
"""
JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: heights}
spec:
  app: {client: "scaled_heights:app", config: {converts: CONVERTS}}
  data: {features: [height]}
  prepare: {scaling: true}
  rounds: {total: 1}
  evaluation: {everyRounds: 0}
  privacy: {minCohort: 1, allowSmallCohort: true}
  silos: [{name: a, dataset: rows}]
"""


@pytest.mark.parametrize(
    ("converts", "column", "is_refused"), [(False, "Height", True), (True, "Height", False), (False, "weight", False)]
)
def test_only_the_raw_values_of_a_converted_feature_are_refused(tmp_path, converts, column, is_refused):
    (tmp_path / "scaled_heights.py").write_text(CLIENT)
    (tmp_path / "job.yaml").write_text(JOB.replace("CONVERTS", str(converts).lower()))
    (tmp_path / "t.csv").write_text("height,weight\n" + "1.5,60\n1.7,70\n" * 10)
    table = {"localValues": {column: {"factor": 100}}}
    run = umbel.simulate(
        tmp_path, data={"rows": str(tmp_path / "t.csv")}, table=table, out=tmp_path / "run", quiet=True
    )
    if is_refused:
        assert (run.outcome, run.code) == ("Failed", "LocalValuesBypassed")
    else:
        assert run.model["mean"] == pytest.approx([0], abs=1e-6)  # the mean of a standardized column
