"""``umbel run --dry-run`` reads a silo's table with the settings that the run would use."""

import pytest

from umbel.cli.main import run

CLIENT = """
import umbel
from sklearn.linear_model import SGDClassifier

def rows(ctx):
    return umbel.read_table(ctx)["x"].tolist(), [0]

app = umbel.sklearn.federate(
    lambda ctx: SGDClassifier(), lambda model, data: None, lambda model, data: {}, rows,
    features=1, classes=[0, 1], num_examples=len,
)
"""
JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: job}
spec:
  app: {client: "table_client:app", config: {columns: {x: {}}}}
  rounds: {total: 1}
  silos: [{name: north, dataset: ward}, {name: south, dataset: ward}, {name: west, dataset: ward}]
"""


@pytest.mark.process
@pytest.mark.frameworks
def test_the_plan_counts_the_rows_that_the_settings_select(tmp_path, monkeypatch, capsys):
    files = {"table_client.py": CLIENT, "job.yaml": JOB, "t.csv": "x\n1\n5\n2\n9\n", "table.yaml": "lastRow: 4"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    assert run(["run", "job.yaml", "--dry-run", "--data", "ward=t.csv", "--table", "table.yaml"]) == 0
    assert "north: 3 examples" in capsys.readouterr().out
