"""Declared features and classes mean the same in every silo."""

import json
import runpy
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pandas as pd
import pytest
from commands import umbel as command
from safetensors.numpy import save_file
from sklearn.linear_model import SGDClassifier

import umbel
from umbel.common.contracts.failure_report import Failure
from umbel.frameworks.common.examples import as_declared
from umbel.job import resolve
from umbel.manifest.changes import changed_since, state_settings
from umbel.privacy.terms import JobTerms
from umbel.sdk.data_names import DataMismatch
from umbel_operator.hub.manifests.common import resolved_manifest

NAMES = umbel.DataNames(("age", "pressure"), ("ash", "beech", "cedar"))
TABLE = pd.DataFrame({"id": [7, 8], "pressure": [80, 90], "age": [50, 60]})
MANIFEST = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: study}
spec:
  app: {client: "study:app"}
  data:
    features: [age, pressure]
    classes: [healthy, ill]
  rounds: {total: 3}
  metrics: [{name: accuracy}]
  silos: [{name: north, dataset: north}, {name: south, dataset: south}, {name: west, dataset: west}]
"""
CLIENT = """
import pandas as pd
import umbel
from sklearn.linear_model import SGDClassifier


def patients(ctx):
    age, pressure = ctx.generator.normal(size=(2, 300))
    table = pd.DataFrame({"age": age, "pressure": pressure, "outcome": "healthy"})
    table.loc[age > pressure, "outcome"] = "ill"
    return table[["outcome", "pressure", "age"]] if ctx.silo == "west" else table


def examples(ctx):
    table = patients(ctx)
    x, y = ctx.data.select_features(table), ctx.data.class_numbers(table["outcome"])
    return (x[:200], y[:200]), (x[200:], y[200:])


def train(model, data):
    model.partial_fit(*data, classes=[0, 1])


def evaluate(model, data):
    return {"accuracy": model.score(*data)}


classifier = SGDClassifier(loss="log_loss", learning_rate="constant", eta0=0.05)
app = umbel.sklearn.federate(classifier, train, evaluate, examples, classes=[0, 1])
"""
SELECTED = "ctx.data.select_features(table)"
UNORDERED = CLIENT.replace(SELECTED, 'table.drop(columns="outcome")')
SCRIPT = """
import numpy as np
from umbel import script

model = {"number": np.zeros(1)}
(number,) = script.data(classes=["beech"]).class_numbers(["beech"])
for epoch in script.rounds(range(1), model, examples=20):
    model["number"] += number
"""


def study(folder: Path, client: str = CLIENT, manifest: str = MANIFEST) -> Path:
    folder.mkdir(exist_ok=True)
    (folder / "study.py").write_text(client)
    (folder / "job.yaml").write_text(manifest)
    return folder / "job.yaml"


def test_columns_and_labels_get_the_order_of_the_job() -> None:
    assert NAMES.select_features(TABLE).to_numpy().tolist() == [[50, 80], [60, 90]]
    assert NAMES.class_numbers(pd.Series(["cedar", "beech"], dtype="category")).tolist() == [2, 1]
    assert umbel.DataNames(classes=("1", "0")).class_numbers(np.array([0, 1])).tolist() == [1, 0]


@pytest.mark.parametrize(
    ("method", "given", "words"),
    [
        ("select_features", TABLE.drop(columns="age"), "lacks 'age'"),
        ("select_features", TABLE[["age", "age", "pressure"]], "'age' more than once"),
        ("class_numbers", ["ash", "oak", None], "'None', 'oak' are not among"),
    ],
)
def test_other_data_fails_with_the_reason_data(method: str, given: Any, words: str) -> None:
    with pytest.raises(DataMismatch, match=words) as raised:
        getattr(NAMES, method)(given)
    assert Failure.of(raised.value).reason == "Data"


def test_frames_are_ordered_wherever_examples_has_them() -> None:
    targets = TABLE[["id"]]
    ((inputs, same),) = as_declared([(TABLE, targets)], NAMES)
    assert (list(inputs), same is targets) == (["age", "pressure"], True)
    assert [list(batch) for batch in as_declared((TABLE, TABLE), NAMES)] == [["age", "pressure", "id"]] * 2


def test_a_dataset_with_its_own_numbering_is_refused() -> None:
    """The namespaces have the attributes of a DataLoader, a Subset and an ImageFolder."""
    folder = SimpleNamespace(class_to_idx={"beech": 0, "cedar": 1}, target_transform=None)
    loader = SimpleNamespace(batch_sampler=None, dataset=SimpleNamespace(indices=[0], dataset=folder))
    with pytest.raises(DataMismatch, match="maps 'beech' to 0, but the job maps it to 1"):
        as_declared(loader, NAMES)
    folder.target_transform = NAMES.class_numbers(folder.class_to_idx).item
    assert (as_declared(loader, NAMES), folder.target_transform(0)) == (loader, 1)


def test_the_order_of_a_silos_columns_does_not_change_the_model(tmp_path: Path) -> None:
    alike = CLIENT.replace('ctx.silo == "west"', "False")
    runs = [
        umbel.simulate(study(tmp_path / str(n), client), out=tmp_path / f"run-{n}", quiet=True)
        for n, client in enumerate((alike, CLIENT, UNORDERED))
    ]
    assert len({run.model["coef_"].tobytes() for run in runs}) == 1
    assert runs[1].history[-1]["accuracy"] > 0.95
    file = runs[1].path / "model.safetensors"
    assert umbel.read_names(file) == umbel.DataNames(("age", "pressure"), ("healthy", "ill"))
    model = umbel.sklearn.load(runpy.run_path(str(tmp_path / "1/study.py"))["classifier"], file, classes=[0, 1])
    assert model.predict(TABLE[["age", "pressure"]]).tolist() == [0, 0]
    with pytest.raises(ValueError, match="same order"):
        model.predict(TABLE[["pressure", "age"]])


@pytest.mark.parametrize("call", ["partial_fit(x, y, classes=[0, 1])", "fit(x, y)"])
def test_an_estimator_is_not_trained_on_another_order(tmp_path: Path, call: str) -> None:
    swapping = f"x, y = data[0].iloc[:, ::-1], data[1]; model.{call}"
    job = study(tmp_path, CLIENT.replace("model.partial_fit(*data, classes=[0, 1])", swapping))
    with pytest.raises(AssertionError, match=r"feature names should match|fitted to the columns 'pressure', 'age'"):
        command("simulate", job, "-o", tmp_path / "run")


def test_undeclared_columns_get_a_notice_even_if_they_agree(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    job = study(
        tmp_path,
        CLIENT.replace(SELECTED, 'table[["age", "pressure"]]').replace("examples, cl", "examples, features=2, cl"),
        MANIFEST.replace("    features: [age, pressure]\n", ""),
    )
    assert umbel.simulate(job, out=tmp_path / "run").outcome == "Complete"
    assert "matched by position" in "".join(capsys.readouterr())


def test_a_script_gets_the_names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "train.py").write_text(SCRIPT)
    job = umbel.Job(script="train.py", data={"classes": ["ash", "beech"]})
    assert umbel.simulate(job, quiet=True).model["number"].tolist() == pytest.approx([1])


def test_the_names_are_approved_and_fixed_but_are_no_config() -> None:
    plain, one, other = (
        resolve(umbel.Job("a:b", image="a", config={"rate": 1}, data=data).manifest)
        for data in (None, {"classes": ["a", "b"]}, {"classes": ["b", "a"]})
    )
    assert len({JobTerms.of(job).digest for job in (plain, one, other)}) == 3
    assert changed_since(state_settings(one), other, continued=True) == ["spec.data"]
    assert changed_since(state_settings(one), plain, continued=True) == ["spec.data"]
    assert changed_since(state_settings(plain), one, continued=True) == []
    assert "data" not in json.loads(resolved_manifest(plain))["spec"]
    context = umbel.Context(config=one.spec.settings().of("silo-1"))
    assert (context.config, context.data.classes) == ({"rate": 1}, ("a", "b"))
    with pytest.raises(umbel.UmbelError, match=r"spec\.data\.features\[1\]: 'a' is already"):
        umbel.Job("a:b", data={"features": ["a", "a"]})


def test_a_file_with_other_metadata_has_no_names(tmp_path: Path) -> None:
    save_file({"w": np.zeros(1)}, tmp_path / "m", {"features": "many", "classes": "10"})
    assert umbel.read_names(tmp_path / "m") == umbel.DataNames()


def test_one_row_is_scaled_by_name() -> None:
    names = umbel.DataNames(("a", "b"), prepared_json=json.dumps({"means": [1, 10], "deviations": [1, 2]}))
    assert names.scale(pd.Series({"b": 14, "id": "x", "a": 2})).tolist() == [1, 2]
    assert names.scale(pd.Series([2, 14])).tolist() == [1, 2]


def test_a_whole_float_is_the_class_of_its_integer() -> None:
    assert umbel.DataNames(classes=("2", "1", "3.0")).class_numbers(np.array([1.0, 2.0, 3.0])).tolist() == [1, 0, 2]
    with pytest.raises(DataMismatch, match=r"'1\.5', 'nan'"):
        umbel.DataNames(classes=("1",)).class_numbers([1.5, np.nan])


def test_an_estimator_is_not_loaded_with_names_that_it_would_sort_into_another_order(tmp_path: Path) -> None:
    arrays = {"coef_": np.ones((1, 1)), "intercept_": np.zeros(1)}
    save_file(arrays, tmp_path / "m", {"classes": json.dumps(["well", "ill"])})
    assert umbel.sklearn.load(SGDClassifier(), tmp_path / "m", features=1, classes=range(2)).predict([[1]]) == [1]
    with pytest.raises(umbel.Unsupported, match=r"would sort them as 'ill', 'well'.*classes=range\(2\)"):
        umbel.sklearn.load(SGDClassifier(), tmp_path / "m", features=1, classes=["well", "ill"])
