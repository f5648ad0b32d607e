"""The manual's recipes for `umbel.metrics` with each trainer. `PlayedSilo` stands in for the silo and the server."""

import copy
import os
import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch
from sklearn.metrics import roc_auc_score
from torch.utils.data import DataLoader, TensorDataset

import umbel
from umbel import script
from umbel.frameworks.common.pooled_logs import add_up_pooled, capture_pooled_metrics
from umbel.script.loop_run import LoopRun
from umbel.script.messages import JobConstants, ScriptTask, Validated
from umbel.script.trainers.logged_metrics import LoggedMetrics
from umbel.sdk.reported_metrics import WithRemarks, valid_metrics

from .played_silo import PlayedSilo

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]  # the frameworks' own warnings
os.environ.setdefault("KERAS_BACKEND", "jax")

PAGE = Path(__file__).parents[2] / "docs/train/metrics.md"
# Each model's logit is its input. The other silo has only positives.
X = torch.linspace(-2, 2, 8)
Y = torch.tensor([0, 0, 1, 0, 1, 0, 0, 1])
OTHER_X = torch.tensor([-1.0, 2.5, 3.0])
POOLED = roc_auc_score([*Y, 1, 1, 1], [*X, *OTHER_X])


class PoolingSilo(PlayedSilo):
    """Publishes the AUC of the script's counts together with those of another silo."""

    other_scores = OTHER_X.sigmoid()

    def answer(self, answer: Any, *args: Any) -> None:
        if not isinstance(answer, Validated):
            return super().answer(answer, *args)
        totals = umbel.metrics.Totals()
        totals.add({"auc": answer.metrics["auc"]})
        totals.add({"auc": umbel.metrics.auc([1, 1, 1], self.other_scores)})
        super().answer(Validated(answer.examples, {"loss": 0.0}))
        self.task = replace(self.task, published={"loss": 0.0, "auc": float(totals.result()["auc"])})


@pytest.fixture
def silo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PoolingSilo:
    silo = PoolingSilo()
    silo._next = replace(silo._next, job=JobConstants(["loss", "auc", "f1_score", "recall"]))
    silo.task, silo.checkpoints = ScriptTask("initial"), tmp_path / "state"
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(script, "_run", LoopRun(silo))
    return silo


def load_recipe(name: str, **variables: Any) -> Any:
    (code,) = (
        block for block in re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL) if name in block
    )
    variables["umbel"] = umbel
    exec(code, variables)
    return variables[name]


@pytest.mark.parametrize("logger", ["recipe", "each batch", "callback"])
@pytest.mark.essential
def test_lightning(silo: PoolingSilo, logger: str) -> None:
    import lightning

    class Classifier(lightning.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.bias = torch.nn.Parameter(torch.zeros(1))

        def forward(self, x):
            return x + self.bias

        def training_step(self, batch):
            return self(batch[0]).mean()

        def validation_step(self, batch):
            if logger == "each batch":
                self.log("val_auc", umbel.metrics.auc(batch[1], self(batch[0]).sigmoid()))

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0)

    class Logging(lightning.Callback):
        def on_validation_epoch_end(self, trainer, module):
            copied = copy.deepcopy(module)
            assert copied.log.__self__ is copied
            if logger == "callback":
                self.log("val_auc", umbel.metrics.auc(Y, module(X).sigmoid()))

    module = load_recipe("WithAuc", Classifier=Classifier)() if logger == "recipe" else Classifier()
    stopping = lightning.pytorch.callbacks.EarlyStopping("val_auc", mode="max")
    loader = DataLoader(TensorDataset(X, Y), 2)
    script.attach(lightning.Trainer(max_epochs=2, logger=False, callbacks=[Logging(), stopping])).fit(
        module, loader, loader
    )
    assert stopping.best_score.item() == pytest.approx(POOLED)
    assert "log" not in vars(module)


@pytest.mark.parametrize("in_job", [True, False])
def test_keras(silo: PoolingSilo, in_job: bool) -> None:
    import keras

    x, y = X.numpy()[:, None], Y.float().numpy()[:, None]
    model = keras.Sequential([keras.Input((1,)), keras.layers.Dense(2, "sigmoid", kernel_initializer="ones")])
    model.compile(keras.optimizers.SGD(0.0), "binary_crossentropy", metrics=[keras.metrics.F1Score()])
    stopping = keras.callbacks.EarlyStopping("val_auc", mode="max")
    too_late = keras.callbacks.LambdaCallback(on_epoch_end=lambda epoch, logs: logs.update(val_recall=0.5))
    callbacks = [load_recipe("with_auc", x_val=x, y_val=Y), stopping, too_late]
    data = (x, np.tile(y, 2))
    (script.attach(model) if in_job else model).fit(*data, epochs=2, validation_data=data, callbacks=callbacks)
    assert stopping.best == pytest.approx(POOLED if in_job else roc_auc_score(Y, X))
    assert silo.remarks == ({"MetricNotANumber", "MetricLoggedTooLate"} if in_job else set())


def test_transformers(silo: PoolingSilo) -> None:
    import transformers

    class Classifier(torch.nn.Linear):
        def forward(self, x, labels):
            return {"loss": self.bias.sum(), "logits": torch.stack([0 * x, x], 1)}

    silo.other_scores = OTHER_X
    rows = [{"x": x, "labels": y} for x, y in zip(X, Y, strict=True)]
    arguments = transformers.TrainingArguments(
        "out",
        num_train_epochs=1,
        eval_strategy="epoch",
        save_strategy="epoch",
        metric_for_best_model="auc",
        report_to="none",
    )
    trainer = transformers.Trainer(
        Classifier(1, 1), arguments, None, rows, rows, compute_metrics=load_recipe("compute_metrics")
    )
    script.attach(trainer).train()
    assert trainer.state.best_metric == pytest.approx(POOLED)


@pytest.mark.essential
@pytest.mark.parametrize("parts", [(slice(0, 4), slice(4, 8)), (slice(0, 8), slice(0, 8))], ids=["split", "gathered"])
def test_each_row_of_several_ranks_counts_once(parts: tuple[slice, slice]) -> None:
    by_rank = [{"val_auc": [umbel.metrics.auc(Y[part], X[part])]} for part in parts]
    logged = LoggedMetrics(SimpleNamespace(gather=lambda own: by_rank))  # stands in for the ranks' process group
    totals = umbel.metrics.Totals()
    totals.add(logged.merge_pooled(logged.gather_pooled(by_rank[0], rank_examples=4)))
    totals.add({"val_auc": umbel.metrics.auc([1, 1, 1], OTHER_X)})
    assert totals.result()["val_auc"] == pytest.approx(POOLED)


@pytest.mark.essential
def test_ranks_whose_own_counts_are_equal_are_added() -> None:
    by_rank = [{"val_recall": [umbel.metrics.recall(labels, [0] * 4)]} for labels in ([1, 0, 0, 0], [0, 0, 0, 1])]
    logged = LoggedMetrics(SimpleNamespace(gather=lambda own: by_rank))
    totals = umbel.metrics.Totals()
    totals.add(logged.merge_pooled(logged.gather_pooled(by_rank[0], rank_examples=4)))
    totals.add({"val_recall": umbel.metrics.recall([1], [1])})
    assert totals.result()["val_recall"] == pytest.approx(1 / 3)


@pytest.mark.essential
@pytest.mark.parametrize(
    ("key", "average", "codes"),
    [("val_accuracy", "macro", ["AccuracyIsMacroAverage"]), ("val_accuracy", "micro", []), ("val_other", "macro", [])],
)
@pytest.mark.parametrize("form", ["object", "call", "compute"])
def test_a_macro_average_is_not_published_as_the_accuracy(key: str, average: str, codes: list[str], form: str) -> None:
    from torchmetrics.classification import MulticlassAccuracy

    accuracy = MulticlassAccuracy(3, average=average)
    module = torch.nn.ModuleList([accuracy, MulticlassAccuracy(3, average="macro")])
    module.log, compute = lambda *_: None, accuracy.compute
    with capture_pooled_metrics(module) as captured:
        module[1](Y, Y)  # it is not logged, although it has the same value
        of_batch = accuracy(Y, Y)
        module.log(key, {"object": accuracy, "call": of_batch, "compute": accuracy.compute()}[form])
        assert copy.deepcopy(accuracy).compute() == 1
    assert accuracy.compute is compute
    sums, remarks = add_up_pooled(captured)
    returned = WithRemarks({key: 0.688} | sums)
    returned.remarks = tuple(remarks)
    sent, remarks = valid_metrics(returned, {"accuracy": (0, 1)}, "evaluate")
    assert [remark.code.name for remark in remarks if remark.code] == codes
    assert sent == ({"accuracy": 0.688} if key == "val_accuracy" else {})
