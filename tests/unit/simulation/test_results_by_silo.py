"""Results by silo and test silos, in simulations of jobs whose answers can be worked out by hand."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from scipy.stats import binomtest
from site_clients import MEANS, Mean, scores_of
from sklearn.linear_model import SGDRegressor
from sklearn.metrics import roc_auc_score

import umbel
from umbel.errors import UmbelError
from umbel.frameworks.common.splits import splits_of

TRAINING = [{"name": name, "dataset": name} for name in ("north", "south", "west")]
TEST_SILOS = [{"name": name, "dataset": name, "role": "Evaluate"} for name in ("east", "far", "near")]
BY_SILO = {"bySilo": True}


@pytest.fixture(autouse=True)
def own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A simulation imports the modules below its folder again, and only pytest can import this one."""
    monkeypatch.chdir(tmp_path)


def simulated(
    out: Path, silos: list[dict[str, Any]], client: str = "site_clients:app", total: int = 2, **spec: Any
) -> list[Any]:
    spec = {"metrics": [{"name": "auc"}], **spec}
    umbel.simulate(umbel.Job(client=client, silos=silos, rounds=total, **spec), out=out, quiet=True)
    return [json.loads(line) for line in next(out.rglob("history.jsonl")).read_text().splitlines()]


def test_each_silo_has_its_own_results_and_a_test_silo_is_in_no_pooled_value(tmp_path: Path) -> None:
    keep = {"keep": {"metric": "loss"}}
    first, last = simulated(tmp_path, [*TRAINING, TEST_SILOS[0]], results=BY_SILO, model=keep)
    losses = {silo: found["metrics"]["loss"] for silo, found in last["bySilo"].items()}
    assert losses == {"north": 2.5, "south": 0.5, "west": 7.5, "east": 3.5}
    assert (last["evaluate"]["loss"], last["invited"]) == (3.5, 3)
    assert last["evaluation"] == {"silos": 3, "missing": 0, "examples": 180}
    assert first["evaluate"]["loss"] == pytest.approx(11 / 3)
    assert last["best"], "with the test silo, the first model would have the lower loss"
    assert last["external"] == {"silos": 1, "missing": 0, "examples": None, "metrics": {}, "intervals": {}}
    for silo, found in last["bySilo"].items():
        low, high = found["intervals"]["auc"]
        assert low < found["metrics"]["auc"] == pytest.approx(roc_auc_score(*scores_of(silo)), abs=0.005)
        assert found["metrics"]["auc"] < high
    report = (tmp_path / "report.html").read_text()
    assert "<td>east</td><td>test</td><td>60</td>" in report
    assert "no values from individual silos" not in report
    assert "silos with their own config" not in report


def test_enough_test_silos_are_pooled_apart_and_nobody_is_named(tmp_path: Path) -> None:
    last = simulated(tmp_path, [*TRAINING, *TEST_SILOS])[-1]
    assert (last["evaluate"]["loss"], last["external"]["metrics"]["loss"]) == (3.5, (3.5 + 4.5 + 2.5) / 3)
    assert "bySilo" not in last
    assert "<td>(pooled)</td><td>test</td><td>180</td>" in (tmp_path / "report.html").read_text()


@pytest.mark.parametrize(("config", "loss"), [({"held": 10}, 3.5), ({"scored": 10}, (3 * 3.5 + 1.5) / 4)])
def test_what_is_too_small_to_publish_cannot_be_found_by_subtraction(
    tmp_path: Path, config: dict[str, int], loss: float
) -> None:
    """The fourth silo's mean is that of the others, so it leaves the model as it is."""
    last = simulated(tmp_path, [*TRAINING, {"name": "small", "dataset": "d", "config": config}], results=BY_SILO)[-1]
    assert "auc" not in last["bySilo"].get("small", {"metrics": {}})["metrics"]
    labels, scores = np.concatenate([scores_of(silo["name"]) for silo in TRAINING], axis=1)
    assert last["evaluate"]["auc"] == pytest.approx(roc_auc_score(labels, scores), abs=0.002)
    assert last["evaluate"]["loss"] == loss


def test_one_new_site_evaluates_a_model_without_any_training(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (only,) = simulated(tmp_path, TEST_SILOS[:1], total=0, results=BY_SILO)
    assert (only["round"], only["evaluate"], only["bySilo"]["east"]["metrics"]["loss"]) == (0, {}, 1.0)
    assert "ended without" not in capsys.readouterr().err


def test_a_test_silo_that_is_too_small_is_refused_before_any_training(tmp_path: Path) -> None:
    with pytest.raises(UmbelError, match=r"test silo east has fewer held-out examples than .*minExamples \(11\)"):
        simulated(tmp_path, [*TRAINING, TEST_SILOS[0] | {"config": {"held": 10}}], results=BY_SILO)


class Drifting(Mean):
    """Each silo's loss has another curvature, so SCAFFOLD's controls matter. The test silo `far` cannot evaluate."""

    def fit(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Update:
        terms, mean, own = umbel.Proximal(parameters, ctx), parameters["mean"], MEANS[ctx.silo]
        for _ in ctx.steps(range(5)):
            mean -= 0.05 * (own / 4 * (mean - own) + terms.gradient("mean", mean))
        return umbel.Update(parameters)

    def evaluate(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Evaluation:
        assert ctx.silo != "far"
        return super().evaluate(parameters, ctx)


drifting = Drifting()


def test_a_test_silo_changes_no_model_and_the_report_says_if_it_did_not_evaluate(tmp_path: Path) -> None:
    strategy = {"name": "SCAFFOLD", "parameters": {"clientLearningRate": 0.05}}
    alone, tested = (
        simulated(tmp_path / str(len(silos)), silos, f"{__name__}:drifting", 5, strategy=strategy, results=BY_SILO)[-1]
        for silos in (TRAINING, [*TRAINING, *TEST_SILOS[:2]])
    )
    assert tested["evaluate"] == alone["evaluate"]
    assert "last model (round 5), without 1 test silo that did not evaluate" in (tmp_path / "5/report.html").read_text()


def test_a_job_that_only_evaluates_fails_if_its_only_site_cannot(tmp_path: Path) -> None:
    job = umbel.Job(client=f"{__name__}:drifting", silos=TEST_SILOS[1:2], rounds=0, results=BY_SILO)
    run = umbel.simulate(job, out=tmp_path, quiet=True)
    assert (run.outcome, run.reason.partition(":")[0]) == ("Failed", "NothingEvaluated")


def test_a_test_silo_needs_no_training_split() -> None:
    class LightningDataModule:
        """A stand-in, which has no training data. Data modules are recognized by this name."""

        def prepare_data(self) -> None: ...
        def setup(self, stage: str) -> None: ...
        def val_dataloader(self) -> list[int]:
            return [1]

    for data in (LightningDataModule(), {"test": [2], "validation": [1]}):
        assert splits_of(data, True, trains=False) == (None, [1])


def examples(ctx: umbel.Context) -> Any:
    rows = np.ones((20, 1)), np.ones(20)
    return (None if ctx.role == "Evaluate" else rows), rows


def evaluate(model: Any, data: Any, ctx: umbel.Context) -> dict[str, float]:
    return {"loss": 4.0 if ctx.silo == "east" else 0.0}


estimator = umbel.sklearn.federate(
    SGDRegressor, lambda model, data: model.partial_fit(*data), evaluate, examples, features=1, classes=None
)


def test_a_federated_estimator_needs_no_training_data_in_a_test_silo(tmp_path: Path) -> None:
    last = simulated(tmp_path, [*TRAINING, TEST_SILOS[0]], f"{__name__}:estimator", results=BY_SILO)[-1]
    assert (last["evaluate"], last["bySilo"]["east"]["metrics"]) == ({"loss": 0.0}, {"loss": 4.0})


SCRIPT = """\
import numpy as np
from umbel import script

trains, model = script.role() == "Train", {"mean": np.zeros(1)}
for step in script.rounds(range(4), model, examples=20, every=2):
    for batch in script.steps([1]):
        assert trains
        model["mean"] += batch
    script.exchange()
    if step % 2:
        script.report(20, loss=model["mean"][0] + 100 * (not trains))
"""


@pytest.mark.process
@pytest.mark.parametrize(("training", "total", "losses"), [(TRAINING, 3, [102, 104]), ([], 0, [100])])
def test_a_script_only_validates_in_a_test_silo(
    tmp_path: Path, training: list[Any], total: int, losses: list[float]
) -> None:
    Path("train.py").write_text(SCRIPT)
    job = umbel.Job(script="train.py", silos=[*training, TEST_SILOS[0]], rounds=total, results=BY_SILO)
    assert umbel.simulate(job, out=tmp_path / "out", quiet=True).outcome == "Complete"
    history = map(json.loads, next(tmp_path.rglob("history.jsonl")).read_text().splitlines())
    assert [record["bySilo"]["east"]["metrics"]["loss"] for record in history] == pytest.approx(losses)


class OneIll(Mean):
    """The silo west has one ill patient among 40, and the others have 20."""

    def evaluate(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Evaluation:
        ill = np.arange(40) >= (39 if ctx.silo == "west" else 20)
        scores = np.linspace(0.1, 0.9, 40)
        pooled = {"auc": umbel.metrics.auc(ill, scores), "recall": umbel.metrics.recall(ill, scores > 0.7)}
        pooled["ap"] = umbel.metrics.average_precision(ill, scores)
        pooled["f1"] = umbel.metrics.f1(ill, scores > 0.5)
        pooled["macro"] = umbel.metrics.auc(ill, np.column_stack([1 - scores, scores]), label="macro")
        return umbel.Evaluation(40, pooled | {"accuracy": 30 / 40})


one_ill = OneIll()


def test_a_result_and_its_interval_are_shown_together_or_not_at_all(tmp_path: Path) -> None:
    metrics = ["auc", "ap", "macro", "recall", "f1", "accuracy"]
    last = simulated(tmp_path, TRAINING, f"{__name__}:one_ill", results=BY_SILO, metrics=metrics)[-1]
    north, south, west = last["bySilo"].values()
    assert south["metrics"].keys() == set(metrics)
    assert all(own["metrics"].keys() == own["intervals"].keys() for own in (north, south, west))
    assert north["metrics"].keys() == {"accuracy"}, "or its counts and the pooled ones would give west's away"
    assert west["metrics"] == {"accuracy": 0.75}
    assert west["intervals"] == {"accuracy": pytest.approx(binomtest(30, 40).proportion_ci(method="wilson"), abs=6e-4)}
    assert last["evaluate"]["recall"] == 21 / 41
    assert last["evaluate"]["auc"] < 1, "only west's patients can make it less"
    low, high = binomtest(90, 120).proportion_ci(method="wilson")
    assert f"0.75 [{low:.3f} to {high:.3f}]" in (tmp_path / "report.html").read_text()


class WestReportsRecall(OneIll):
    def evaluate(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Evaluation:
        found = super().evaluate(parameters, ctx).metrics
        return umbel.Evaluation(40, {"recall": found["recall"]} if ctx.silo == "west" else {**found, "loss": 0.5})


west_reports_recall = WestReportsRecall()


def test_a_second_silo_also_loses_the_metrics_that_the_first_does_not_report(tmp_path: Path) -> None:
    metrics = ["auc", "ap", "recall", "f1", "accuracy"]
    last = simulated(tmp_path, TRAINING, f"{__name__}:west_reports_recall", results=BY_SILO, metrics=metrics)[-1]
    north, south, west = (own["metrics"].keys() for own in last["bySilo"].values())
    assert (north, south, west) == ({"accuracy", "loss"}, {*metrics, "loss"}, set())


class NorthReportsAp(WestReportsRecall):
    def evaluate(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Evaluation:
        found = super().evaluate(parameters, ctx).metrics
        return umbel.Evaluation(40, {"ap": found["ap"]} if ctx.silo == "north" else found)


class NorthPredictsFew(Mean):
    """Every silo has 20 ill patients among 40. The model finds 3 of them in north, and all of them elsewhere."""

    def evaluate(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Evaluation:
        ill = np.arange(40) >= 20
        predicted = np.arange(40) >= (37 if ctx.silo == "north" else 20)
        ap = umbel.metrics.average_precision(ill, np.linspace(0.1, 0.9, 40))
        return umbel.Evaluation(40, {"ap": ap, "precision": umbel.metrics.precision(ill, predicted)})


north_reports_ap = NorthReportsAp()
north_predicts_few = NorthPredictsFew()


@pytest.mark.parametrize(("client", "withheld"), [("north_reports_ap", "recall"), ("north_predicts_few", "precision")])
def test_the_second_silo_is_one_that_would_show_the_withheld_metric(tmp_path: Path, client: str, withheld: str) -> None:
    last = simulated(tmp_path, TRAINING, f"{__name__}:{client}", results=BY_SILO, metrics=["ap", withheld])[-1]
    north, south, _ = last["bySilo"].values()
    assert north["metrics"].keys() == {"ap"}
    assert not {"ap", withheld} & {*south["metrics"], *south["intervals"]}
