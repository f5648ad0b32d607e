"""What `report` publishes and returns after a script's loop."""

import json
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import umbel
from umbel.script.messages import Validated
from umbel.script.reported_values import ReportedValues

from .study import Study, result

pytestmark = pytest.mark.process

# The weight counts the epochs. Silo n has 10 n validation rows, 40 - 10 n test rows, and losses that grow by n.
LOOP = """
import os, sys
import numpy as np
from umbel import script

n = int(sys.argv[1][-1]) if sys.argv[1][-1].isdigit() else 1
model = {"w": np.zeros(1)}
models = {}

def die_once():
    if os.path.exists(sys.argv[1] + "/dies"):
        os.remove(sys.argv[1] + "/dies")
        os._exit(9)

for epoch in script.rounds(range(2), model, examples=50):
    assert len(script.steps([1, 2, 3])) == 3
    model["w"] += 1
    script.exchange()
    models[epoch + 1] = model["w"].copy()
    script.report(10 * n, loss=n / model["w"][0])
"""
MEAN_N = (10 * 1 + 20 * 2 + 30 * 3) / 60
TEST_LOSS = (30 * 49 + 20 * 98 + 10 * 147) / 60
METRICS = [{"name": "test_loss", "mean": True}]
WITH_GAINS = {"rounds": {"total": 2}, "results": {"bySilo": True, "compareWith": ["Alone"]}}


def make_study(folder: Path, ending: str) -> Study:
    study = Study(folder, [1, 2, 3])
    (study.folder / "train.py").write_text(f"{LOOP}{ending}\nnp.savez('result.npz', **returned)")
    return study


def read_returned(run: umbel.Run) -> dict[str, float]:
    return {name: float(value) for name, value in result(run.path / "silos/silo-1").items()}


def read_recorded(run: umbel.Run) -> dict[str, float]:
    return json.loads((run.path / "model.record.json").read_text())["metrics"]["evaluate"]


def read_output(capfd: pytest.CaptureFixture[str]) -> str:
    return " ".join("".join(capfd.readouterr()).split())


@pytest.mark.essential
@pytest.mark.parametrize("best", [1, 2])
def test_a_test_loss_is_published_beside_the_validation_loss(tmp_path: Path, best: int) -> None:
    ending = (
        f"model['w'][:] = models[{best}]; script.exchange(); returned = script.report(40 - 10 * n, test_loss=49 * n)"
    )
    run = make_study(tmp_path, ending).simulate("train.py", "{data}", metrics=METRICS)
    assert read_returned(run) == pytest.approx({"test_loss": TEST_LOSS})
    assert read_recorded(run) == pytest.approx({"loss": MEAN_N / best, "test_loss": TEST_LOSS})
    assert "far above" not in " ".join(run.warnings)
    assert ("keep their values from round 2: loss" in (run.path / "report.html").read_text()) == (best == 2)


@pytest.mark.parametrize("privacy", [{}, {"secureAggregation": "Everyone"}])
def test_published_names_keep_their_values_through_a_restart(tmp_path: Path, privacy: dict[str, str]) -> None:
    ending = "script.exchange(); returned = script.report(40 - 10 * n, loss=49, test_loss=49 * n); die_once()"
    study = make_study(tmp_path, ending)
    study.mark("silo-1", "dies")
    run = study.run("train.py", "{data}", metrics=METRICS, privacy=privacy)
    assert read_returned(run) == pytest.approx({"loss": np.nan, "test_loss": TEST_LOSS}, nan_ok=True)
    assert read_recorded(run) == {"loss": round(MEAN_N / 2, 2), "test_loss": round(TEST_LOSS, 1)}


@pytest.mark.parametrize(
    ("before", "spec", "reason"),
    [
        ("script.exchange()", {}, "the closing round has sent unchanged weights"),
        ("script.exchange()", {"rounds": 2}, "the closing round has sent unchanged weights"),
        ("script.exchange(); model['w'] += 1", {}, "the weights are not those that"),
        ("script.exchange(); script.report(10 * n, loss=n / 2)", {}, "the closing round's model was already evaluated"),
        ("model['w'] += 1; script.exchange()", {"privacy": {"minExamples": 10}}, "the job has withheld"),
    ],
)
def test_an_unpublished_value_gives_nan(tmp_path: Path, capfd, before: str, spec: dict[str, Any], reason: str) -> None:
    run = make_study(tmp_path, f"{before}; returned = script.report(1, loss=49)").simulate("train.py", "{data}", **spec)
    assert run.outcome == "Complete"
    assert np.isnan(read_returned(run)["loss"])
    assert f"`report` returns NaN for loss, since {reason}" in read_output(capfd)


def test_a_repeated_validation_gives_the_published_value(tmp_path: Path) -> None:
    study = make_study(tmp_path, "script.exchange(); returned = script.report(10 * n, loss=n / 2)")
    assert read_returned(study.simulate("train.py", "{data}")) == pytest.approx({"loss": MEAN_N / 2})


@pytest.mark.parametrize("command", [pytest.param("simulate", marks=pytest.mark.essential), "run"])
def test_a_report_without_a_closing_round_is_a_warning(tmp_path: Path, command: str) -> None:
    study = make_study(tmp_path, "model['w'] += n; returned = script.report(30, loss=49)")
    run = getattr(study, command)("train.py", "{data}")
    assert (run.outcome, run.model["w"].item()) == ("Complete", pytest.approx(2))
    assert np.isnan(read_returned(run)["loss"])
    assert "call `script.exchange()` after the change and before that `report`" in " ".join(run.warnings)


def read_closing(run: umbel.Run) -> dict[str, Any]:
    return json.loads(next(run.path.rglob("history.jsonl")).read_text().splitlines()[-1])


def test_an_unchanged_closing_round_keeps_the_gains_and_the_values_by_silo(tmp_path: Path) -> None:
    study = make_study(tmp_path, "script.exchange(); returned = script.report(10 * n, loss=n / 2, test_loss=49 * n)")
    run = study.simulate("train.py", "{data}", metrics=METRICS, **WITH_GAINS)
    by_silo = read_closing(run)["bySilo"]
    for n in (1, 2, 3):
        assert by_silo[f"silo-{n}"]["metrics"] == pytest.approx({"loss": n / 2, "test_loss": 49 * n})
        assert by_silo[f"silo-{n}"]["baselines"] == pytest.approx({"Alone:loss": n / 2, "Alone:test_loss": 49 * n})
    gains = json.loads((run.path / "model.record.json").read_text())["gains"]
    assert {gain["metric"]: gain["silos"] for gain in gains} == {"loss": 3, "test_loss": 3}


def test_a_missing_gain_is_not_called_final_before_the_test_set(tmp_path: Path, capfd) -> None:
    study = make_study(tmp_path, "script.exchange(); returned = script.report(5, test_loss=49)")
    run = study.simulate("train.py", "{data}", metrics=METRICS, **WITH_GAINS)
    assert "after a closing round may still give one" in read_output(capfd)
    assert "no comparison" not in " ".join(run.warnings)


def test_a_final_report_without_new_names_keeps_the_gains_with_local_parameters(tmp_path: Path) -> None:
    study = make_study(tmp_path, "script.exchange(); returned = script.report(15, loss=49, auc=0.7)")
    path = study.folder / "train.py"
    source = path.read_text().replace('{"w": np.zeros(1)}', '{"w": np.zeros(1), "own": np.zeros(1)}')
    path.write_text(source.replace("10 * n, loss=", "10 * n, auc=np.nan, loss="))  # the loop publishes no auc
    spec = {"model": {"localParameters": ["own"]}, **WITH_GAINS}
    run = study.simulate("train.py", "{data}", metrics=[{"name": "auc", "mean": True}], **spec)
    assert read_recorded(run) == pytest.approx({"loss": MEAN_N / 2})
    gains = json.loads((run.path / "model.record.json").read_text())["gains"]
    assert {gain["metric"]: gain["silos"] for gain in gains} == {"loss": 3, "auc": 0}


def test_kept_metrics_are_shown_with_their_own_number_of_examples(tmp_path: Path) -> None:
    study = make_study(tmp_path, "script.exchange(); returned = script.report(5, test_loss=49)")
    run = study.simulate("train.py", "{data}", metrics=METRICS, results={"bySilo": True})
    output = " ".join(re.sub("<[^>]+>", " ", (run.path / "report.html").read_text()).split())
    assert "silo-2 training 5 (loss: 20) 1 49" in output
    assert "(pooled) training 15 (loss: 60) 1.167 49" in output


@pytest.mark.essential
@pytest.mark.parametrize(("scores", "expected"), [([0.1, 0.2], {"auc": 0.9}), ([0.3, 0.8], {})])
def test_an_undefined_auc_is_repeated_only_with_the_same_counts(scores: list[float], expected: dict) -> None:
    reported = ReportedValues()
    reported.note_sent(Validated(2, {"auc": umbel.metrics.auc([0, 0], [0.1, 0.2])}))
    reported.published = {"auc": 0.9}
    assert reported.find_repeated(Validated(2, {"auc": umbel.metrics.auc([0, 0], scores)})) == expected


def test_a_report_after_a_break_is_a_warning_while_the_iterator_lives(tmp_path: Path) -> None:
    study = make_study(tmp_path, "    break\nreturned = script.report(30, loss=49)")
    file = study.folder / "train.py"
    file.write_text(
        file.read_text().replace("for epoch in script", "for epoch in (bar := script").replace("=50):", "=50)):")
    )
    run = study.simulate("train.py", "{data}")
    assert (run.outcome, run.model["w"].item()) == ("Complete", pytest.approx(1))
    assert np.isnan(read_returned(run)["loss"])
    assert "call `script.exchange()` after the change and before that `report`" in " ".join(run.warnings)


WITH_TEST_SILO = ["silo-1", {"name": "silo-2", "dataset": "silo-2", "role": "Evaluate"}, "silo-3"]
FINAL_REPORT = "returned = script.report(40 - 10 * n, test_loss=49 * n)"


@pytest.mark.parametrize(
    ("command", "best", "ending", "expected"),
    [
        ("run", 1, FINAL_REPORT, {"test_loss": 98}),
        ("simulate", 2, FINAL_REPORT, {"loss": 1, "test_loss": 98}),
        ("simulate", 1, "returned = {}", {"loss": 2}),
        ("simulate", 1, "returned = {}; assert n != 2", {"loss": 2}),
    ],
    ids=["changed", "unchanged", "without a report", "failing"],
)
def test_a_test_silo_evaluates_the_closing_round(
    tmp_path: Path, command: str, best: int, ending: str, expected: dict[str, float]
) -> None:
    study = make_study(tmp_path, f"model['w'][:] = models[{best}]; script.exchange(); {ending}")
    run = getattr(study, command)("train.py", "{data}", metrics=METRICS, silos=WITH_TEST_SILO)
    history = [json.loads(line) for line in next(run.path.rglob("history.jsonl")).read_text().splitlines()]
    (closing,) = [record for record in history if "closing" in record]
    assert closing["external"]["metrics"] == pytest.approx(expected)


def test_an_undeclared_final_metric_does_not_lose_the_others(tmp_path: Path, capfd) -> None:
    ending = "script.exchange(); returned = script.report(40 - 10 * n, test_loss=49 * n, test_auc=0.5)"
    run = make_study(tmp_path, ending).simulate("train.py", "{data}", metrics=METRICS)
    assert run.outcome == "Complete"
    assert read_returned(run) == pytest.approx({"test_loss": TEST_LOSS, "test_auc": np.nan}, nan_ok=True)
    assert "NaN for test_auc, since the job has not declared it" in read_output(capfd)


@pytest.mark.essential
@pytest.mark.parametrize(
    ("published", "counts_as_loss"), [(["loss"], False), (["loss", "test_loss"], True), ([], True)]
)
def test_after_a_restart_a_test_loss_does_not_replace_the_validation_loss(
    published: list[str], counts_as_loss: bool
) -> None:
    restarted = ReportedValues()
    restarted.published = dict.fromkeys(published, 1.0)
    resolved = restarted.resolve_names({"test_loss": 49.0}, declared=["loss", "test_loss"])
    assert ("loss" in resolved) == counts_as_loss
