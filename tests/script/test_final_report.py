"""What the report and the export say about a script's final model."""

import pytest
from commands import umbel as command

import umbel

from .study import SMALL, Study

pytestmark = pytest.mark.process

SCRIPT = """
import numpy as np
from umbel import metrics, script

model = {"w": np.zeros(1)}
labels = np.eye(2)[[0, 1, 0, 1]]
for epoch in script.rounds(range(1), model, examples=50):
    model["w"] += 1
    script.exchange()
    script.report(4, auc=metrics.auc(labels, labels, multilabel=True))
"""


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> umbel.Run:
    study = Study(tmp_path_factory.mktemp("study"), [1])
    (study.folder / "train.py").write_text(SCRIPT)
    metrics = [{"name": "auc"}, {"name": "test_auc"}]
    return study.simulate("train.py", "{data}", metrics=metrics, privacy=SMALL | {"minExamples": 3})


def test_the_report_names_a_declared_metric_without_a_value(run: umbel.Run) -> None:
    assert "not published for this model</dt><dd>test_auc; " in (run.path / "report.html").read_text()


def test_the_report_explains_a_missing_interval(run: umbel.Run) -> None:
    assert "A metric has no interval if" in (run.path / "report.html").read_text()


def test_the_export_of_the_best_model_names_the_closing_round(run: umbel.Run) -> None:
    output = command("export", run.path, "--best", "-o", run.path / "served", fails=True)
    assert "if a closing round has restored them" in " ".join(output.split())
