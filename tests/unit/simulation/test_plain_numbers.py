"""A plain number is published only if it is a mean over examples."""

import sys
from pathlib import Path
from typing import Any

import pytest

import umbel
from umbel.common.contracts.failure_codes import MEAN_DROPS_VALUES, METRIC_NOT_POOLED
from umbel.errors import UmbelError
from umbel.runner.directory import RunDirectory
from umbel.sdk.plain_numbers import select_metrics_of_classes

from .histories import history

# Each silo has 40 patients. Two silos find their one ill patient, and the third finds 2 of its 37.
MEAN_RECALL = (1 + 1 + 2 / 37) / 3
POOLED_RECALL = (1 + 1 + 2) / (1 + 1 + 37)
CLIENTS = """
import numpy as np
import umbel

def measure(silo, ctx):
    ill, found = (37, 2) if silo == "silo-3" else (1, 1)
    recall = umbel.metrics.recall(np.arange(40) < ill, np.arange(40) < found)
    return recall if ctx.config["pooled"] else float(recall)

class OneByOne(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return 40

    def fit(self, parameters, ctx):
        return umbel.Update({"w": parameters["w"] + 1}, {"loss": 1.0, "recall": measure(ctx.silo, ctx), "norm": 2.0})

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(40, {"recall": measure(ctx.silo, ctx), "norm": 2.0})

class Batched(OneByOne):
    def num_examples_many(self, ctx):
        return np.full(len(ctx.silos), 40)

    def fit_many(self, parameters, ctx):
        recalls = [measure(silo, ctx) for silo in ctx.silos]
        return umbel.Updates({"w": parameters["w"] + 1}, {"loss": 1.0, "recall": recalls, "norm": 2.0})

    def evaluate_many(self, parameters, ctx):
        return umbel.Evaluations(40, {"recall": [measure(silo, ctx) for silo in ctx.silos], "norm": 2.0})

class Tested(OneByOne):
    def evaluate(self, parameters, ctx):
        own = {ctx.config.get("name", "map"): 0.25} if ctx.silo.startswith("test") else {}
        return umbel.Evaluation(40, {"loss": 1.0, **own})

class Dictation(OneByOne):
    def evaluate(self, parameters, ctx):  # two words are invented on a silent clip
        return umbel.Evaluation(40, {"wer": umbel.metrics.mean([0.1, 2.0], counts=[100, 0])})

one_by_one, batched, tested, dictation = OneByOne(), Batched(), Tested(), Dictation()
"""
KINDS = [("one_by_one", {}), ("batched", {}), ("one_by_one", {"secureAggregation": "Everyone"})]


@pytest.fixture(autouse=True)
def clients(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "screening_clients.py").write_text(CLIENTS)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delitem(sys.modules, "screening_clients", raising=False)


def simulate(app: str, privacy: dict[str, Any], *, pooled: bool, mean: bool) -> umbel.Run:
    metrics = [{"name": "recall", "mean": mean}]
    job = umbel.Job(f"screening_clients:{app}", rounds=1, metrics=metrics, config={"pooled": pooled}, privacy=privacy)
    return umbel.simulate(job, quiet=True)


@pytest.mark.parametrize(("app", "privacy"), KINDS)
def test_a_plain_recall_fails_the_job(app: str, privacy: dict[str, Any]) -> None:
    run = simulate(app, privacy, pooled=False, mean=False)
    assert (run.outcome, run.code) == ("Failed", METRIC_NOT_POOLED.name)


@pytest.mark.parametrize(("app", "privacy"), KINDS)
def test_a_pooled_recall_is_published_only_for_the_evaluation(app: str, privacy: dict[str, Any]) -> None:
    (record,) = history(RunDirectory.open(simulate(app, privacy, pooled=True, mean=False).path))
    assert record["evaluate"] == pytest.approx({"recall": POOLED_RECALL})
    assert record["train"] == {"loss": 1}
    assert not record.get("withheld")  # the server would count an undeclared metric that it has received


@pytest.mark.parametrize(("app", "privacy"), KINDS)
def test_a_declared_mean_is_published(app: str, privacy: dict[str, Any]) -> None:
    (record,) = history(RunDirectory.open(simulate(app, privacy, pooled=False, mean=True).path))
    assert record["evaluate"] == pytest.approx({"recall": MEAN_RECALL})
    assert record["train"] == pytest.approx({"loss": 1, "recall": MEAN_RECALL})


@pytest.mark.parametrize(("test_silos", "code"), [(1, ""), (2, METRIC_NOT_POOLED.name)])
def test_only_a_lone_test_silo_may_report_a_plain_map(test_silos: int, code: str) -> None:
    silos = [{"name": name, "dataset": "d"} for name in "abc"]
    silos += [{"name": f"test-{number}", "dataset": "d", "role": "Evaluate"} for number in range(test_silos)]
    settings = {"rounds": 1, "silos": silos, "metrics": [{"name": "map"}], "results": {"bySilo": True}}
    run = umbel.simulate(umbel.Job("screening_clients:tested", config={"pooled": True}, **settings), quiet=True)
    assert run.code == code
    if not code:
        assert history(RunDirectory.open(run.path))[0]["bySilo"]["test-0"]["metrics"]["map"] == 0.25


@pytest.mark.parametrize(
    ("name", "code"), [("auc", METRIC_NOT_POOLED.name), ("recall_plain", METRIC_NOT_POOLED.name), ("indices", "")]
)
def test_a_lone_test_silo_may_not_report_a_plain_metric_of_classes(name: str, code: str) -> None:
    silos = [{"name": "test", "dataset": "d", "role": "Evaluate"}]
    settings = {"rounds": 0, "silos": silos, "metrics": [{"name": name}], "results": {"bySilo": True}}
    run = umbel.simulate(umbel.Job("screening_clients:tested", config={"name": name}, **settings), quiet=True)
    assert run.code == code


def test_metrics_of_classes_are_recognized_in_their_usual_spellings() -> None:
    names = ["valAUC", "macroF1", "aucpr", "balanced_accuracy", "mcc", "dsc", "mIoU"]
    assert select_metrics_of_classes([*names, "rmse", "sauce"]) == names


@pytest.mark.parametrize(("is_new", "code"), [(True, MEAN_DROPS_VALUES.name), (False, "")])
def test_a_mean_that_drops_invented_words_fails_a_new_job(monkeypatch: Any, is_new: bool, code: str) -> None:
    if not is_new:
        monkeypatch.setattr("umbel.manifest.migration.has_rules_of", lambda job, release: release != "0.12")
    job = umbel.Job("screening_clients:dictation", rounds=1, metrics=[{"name": "wer"}], config={"pooled": True})
    run = umbel.simulate(job, quiet=True)
    assert (run.outcome, run.code) == ("Failed" if code else "Complete", code)


@pytest.mark.parametrize(
    ("unit", "metric", "is_refused"),
    [
        ("Example", {"name": "dice", "min": 0, "max": 1}, True),
        ("Example", {"name": "dice", "min": 0, "max": 1, "mean": True}, False),
        ("Example", {"name": "recall", "min": 0, "max": 1}, False),  # it is computed from noisy counts
        ("Member", {"name": "recall", "min": 0, "max": 1}, True),
        ("Member", {"name": "mae", "min": 0, "max": 1}, False),
        ("Member", {"name": "mae"}, False),  # it is never released
        ("Member", {"name": "wer"}, True),
        ("Example", {"name": "map"}, True),
    ],
)
def test_differential_privacy_averages_only_declared_means(unit: str, metric: dict[str, Any], is_refused: bool) -> None:
    privacy = {"differentialPrivacy": {"unit": unit, "epsilon": 1, "delta": 1e-6, "clip": 1}}
    if is_refused:
        with pytest.raises(UmbelError, match=r"spec.metrics\[0\].*mean: true"):
            umbel.Job("client:app", rounds=1, metrics=[metric], privacy=privacy)
    else:
        umbel.Job("client:app", rounds=1, metrics=[metric], privacy=privacy)


LIGHTNING = """
import lightning, torch, umbel
from umbel import script

class Net(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)

    def training_step(self, batch):
        return self.layer(batch).mean()

    def validation_step(self, batch):
        self.log("val_worst", batch.max())  # Lightning averages the batches' maxima

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)

def trainer():
    return lightning.Trainer(max_epochs=1, logger=False, enable_checkpointing=False, accelerator="cpu")

loader = torch.utils.data.DataLoader(torch.arange(20.0)[:, None], 10)
if __name__ == "__main__":
    script.attach(trainer()).fit(Net(), loader, loader)
else:
    app = umbel.lightning.federate(Net, trainer, lambda: (loader, loader))
"""


@pytest.mark.frameworks
@pytest.mark.filterwarnings("ignore")  # Lightning's own warnings
@pytest.mark.parametrize("app", [{"client": "averaging:app"}, {"script": "averaging.py"}], ids=str)
def test_a_lone_test_silo_may_not_report_a_trainers_average(app: dict[str, str]) -> None:
    Path("averaging.py").write_text(LIGHTNING)
    silos = [{"name": "test", "dataset": "d", "role": "Evaluate"}]
    job = umbel.Job(**app, rounds=0, silos=silos, metrics=[{"name": "worst"}], results={"bySilo": True})
    assert umbel.simulate(job, quiet=True).code == METRIC_NOT_POOLED.name
