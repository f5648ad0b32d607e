"""A job that only evaluates takes the adapters of all frameworks, and one row has a bounded effect in each."""

import os
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd
import pytest
import yaml
from contexts import make_context
from scipy import sparse
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss

import umbel
from umbel.privacy.dp_sgd import DpSgd
from umbel.privacy.rdp_accountant import Allowance
from umbel.sdk.api import Unsupported

X = np.ones((21, 1), np.float32)
FORMS = {
    "arrays": lambda y: (X, y),
    "frames": lambda y: (pd.DataFrame(X), pd.Series(y)),
    "sparse": lambda y: (sparse.csr_matrix(X), y),
}


def unused(model, batches) -> None:
    raise AssertionError("nothing is trained")


def by_batches(right) -> dict[str, float]:
    """A mean over batches of 10, in which the last of 21 rows has a third of the weight."""
    right = np.asarray(right)
    return {"accuracy": float(np.mean([right[start : start + 10].mean() for start in range(0, len(right), 10)]))}


def sklearn_client(held_out, evaluate=lambda model, data: by_batches(model.predict(data[0]) == data[1])):
    return umbel.sklearn.federate(
        LogisticRegression(), unused, evaluate, lambda: (held_out, held_out), features=1, classes=[0, 1]
    )


def jax_client(held_out):
    import jax.numpy as jnp

    def evaluate(weights, batches):
        return by_batches(jnp.concatenate([(x @ weights["w"] > 0) == y for x, y in batches]))

    batches = [tuple(map(jnp.asarray, held_out))]
    return umbel.jax.federate({"w": jnp.zeros(1)}, unused, evaluate, lambda: (batches, batches))


def keras_client(held_out):
    os.environ.setdefault("KERAS_BACKEND", "jax")
    import keras

    def evaluate(model, data):
        return by_batches((model.predict(data[0], verbose=0)[:, 0] > 0) == data[1])

    model = keras.Sequential([keras.Input((1,)), keras.layers.Dense(1, kernel_initializer="zeros")])
    return umbel.keras.federate(model, unused, evaluate, lambda: (held_out, held_out))


class Score(NamedTuple):
    examples: int
    accuracy: float


def measured(app: umbel.Client) -> Score:
    """Evaluates the initial model, which predicts 0 for every row."""
    context = make_context(dp_sgd=DpSgd(1.0, [Allowance(2, 1)], metrics={"accuracy": (0, 1)}))
    found = app.evaluate(app.initial(context), context)
    return Score(found.num_examples, found.metrics["accuracy"])


@pytest.mark.parametrize(
    ("client", "form"),
    [
        *((sklearn_client, form) for form in FORMS),
        *(pytest.param(client, "arrays", marks=pytest.mark.frameworks) for client in (jax_client, keras_client)),
    ],
)
@pytest.mark.filterwarnings("default")  # Keras uses what NumPy has deprecated
def test_one_row_moves_the_accuracy_by_one_over_their_number(client, form: str) -> None:
    all_right, one_wrong = (measured(client(FORMS[form](np.array([0] * 20 + [last])))) for last in (0, 1))
    assert all_right == Score(examples=21, accuracy=1)
    assert one_wrong == Score(examples=21, accuracy=pytest.approx(20 / 21))


def test_a_metric_that_fails_on_one_example_gets_the_reason() -> None:
    app = sklearn_client((X, np.arange(21) % 2), lambda model, data: log_loss(data[1], model.predict_proba(data[0])))
    with pytest.raises(ValueError, match="one held-out example at a time"):
        measured(app)


CLIENTS = """
import numpy as np
import umbel
from sklearn.linear_model import LogisticRegression

rows = np.ones((100, 1)), np.arange(100) // 75
counted = umbel.sklearn.federate(
    LogisticRegression(),
    lambda model, data: model.fit(*data),
    lambda model, data: {"accuracy": model.score(*data)},
    lambda: (rows, rows),
    features=1,
    classes=[0, 1],
)


class Own(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        return umbel.Update(parameters)

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(100, {"accuracy": 1.0})


own = Own()
"""


def test_a_job_takes_an_adapter_and_refuses_a_client_that_counts_for_itself(tmp_path: Path) -> None:
    def simulate(client: str):
        spec = {
            "app": {"client": f"only_evaluating:{client}"},
            "privacy": {"differentialPrivacy": {"unit": "Example", "epsilon": 100, "delta": 1e-5, "clip": 1}},
            "rounds": {"total": 0},
            "metrics": [{"name": "accuracy", "min": 0, "max": 1}],
            "silos": [{"name": name, "dataset": "d"} for name in "abc"],
        }
        job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "job"}, "spec": spec}
        (tmp_path / "job.yaml").write_text(yaml.safe_dump(job))
        return umbel.simulate(tmp_path / "job.yaml", out=tmp_path / client, quiet=True)

    (tmp_path / "only_evaluating.py").write_text(CLIENTS)
    assert simulate("counted").history[-1]["accuracy"] == pytest.approx(0.75, abs=0.01)
    with pytest.raises(umbel.UmbelError, match="cannot bound what one example does"):
        simulate("own")


def trainer_client(folder: Path, held_out, **arguments):
    """All its training rows are right, so their accuracy is 1."""
    import torch
    from transformers import Trainer, TrainingArguments

    class Net(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.w = torch.nn.Parameter(torch.zeros(1))

        def forward(self, labels):
            return {"loss": self.w.sum(), "logits": self.w.expand(len(labels))}

    def trainer(model, data):
        given = TrainingArguments(str(folder), report_to=[], use_cpu=True, disable_tqdm=True)
        vars(given).update(arguments)
        return Trainer(
            model,
            given,
            train_dataset=data[0],
            eval_dataset=data[1],
            compute_metrics=lambda found: by_batches(found.predictions == found.label_ids),
        )

    return umbel.transformers.federate(Net, trainer, lambda: ([{"labels": 0}] * 4, held_out))


@pytest.mark.frameworks
@pytest.mark.filterwarnings("default")
def test_a_trainer_of_hugging_face_evaluates_each_held_out_row(tmp_path: Path, capsys) -> None:
    app = trainer_client(tmp_path, [{"labels": label} for label in [0] * 10 + [1]])
    assert measured(app) == Score(examples=11, accuracy=pytest.approx(10 / 11))
    assert "accuracy" not in capsys.readouterr().out, "no callback gets the result of one example"


@pytest.mark.frameworks
@pytest.mark.filterwarnings("default")
def test_a_trainer_that_packs_several_examples_into_a_row_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Unsupported, match="cannot split packed rows into examples"):
        measured(trainer_client(tmp_path, [{"labels": 0}] * 2, packing=True))
