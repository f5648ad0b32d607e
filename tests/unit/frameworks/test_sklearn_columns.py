"""Without a declaration, a scikit-learn job still does not average models whose columns have different orders."""

import copy
import json
import pickle
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from commands import umbel as command
from sklearn.base import clone
from sklearn.linear_model import LogisticRegression, SGDClassifier
from sklearn.neural_network import MLPClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, Normalizer, StandardScaler
from sklearn.utils.validation import has_fit_parameter

import umbel
from umbel.core.columns import CONFLICT, Columns, first_state, model_metadata
from umbel.job import resolve
from umbel.rounds.saved_state import SavedState
from umbel.sdk.context import call_of
from umbel.sdk.data_names import DataMismatch
from umbel.server.starting_state import starting_state
from umbel.server.storage import earlier_job
from umbel.server.storage.checkpoint_store import CheckpointError, CheckpointStore
from umbel.tensors.layout import Layout

pytestmark = pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")

NAMES, SWAPPED = ("age", "pressure"), ("pressure", "age")
TABLE = pd.DataFrame({"age": [1.0, -1.0], "pressure": [-1.0, 1.0]})
CLIENT = """
import pandas as pd
import umbel
from sklearn.linear_model import SGDClassifier
from sklearn.metrics import get_scorer


def examples(ctx):
    x = pd.DataFrame(ctx.generator.normal(size=(60, 2)), columns=["age", "pressure"])
    y = (x.age > x.pressure).astype(int)
    held_out = x[["pressure", "age"]] if ctx.silo.upper() in ctx.config["swapped"] else x
    x = x[["pressure", "age"]] if ctx.silo[-1] in ctx.config["swapped"] else x
    return ((x.to_numpy() if ctx.config["arrays"] else x), y), (held_out, y)


def train(model, data):
    model.partial_fit(*data, classes=[0, 1])


def evaluate(model, data):
    return {"loss": 1 - get_scorer("roc_auc")(model, *data)}


app = umbel.sklearn.federate(SGDClassifier(), train, evaluate, examples, features=2, classes=[0, 1])
"""


def job(folder: Path, swapped: str = "", arrays: bool = False, **more: Any) -> Path:
    """The silos are a, b and c, and ``swapped`` has the letters of those with the other order: in capitals for the
    held-out data."""
    spec = {
        "app": {"client": "patients:app", "config": {"swapped": swapped, "arrays": arrays}},
        "rounds": {"total": 2},
        "evaluation": {"everyRounds": 0},
        "preflight": False,
        "silos": [{"name": name, "dataset": name} for name in "abc"],
    }
    head = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "study"}}
    (folder / "patients.py").write_text(CLIENT)
    (folder / "job.yaml").write_text(json.dumps({**head, "spec": spec | more}))
    return folder / "job.yaml"


def features(run: Path) -> tuple[str, ...]:
    return umbel.read_names(run / "model.safetensors").features


# ---- what the estimator gets


def fit(model, x, y):
    model.fit(x, y)


def partial_fit(model, x, y):
    model.partial_fit(X=x, y=y, classes=[0, 1])


def noted(model, train, table=TABLE):
    data, ctx = [(table, np.array([1, 0]))], umbel.Context(round=1)
    app = umbel.sklearn.federate(
        model, lambda own, batches: train(own, *batches[0]), fit, lambda: (data, None), features=2, classes=[0, 1]
    )
    initial = app.initial(umbel.Context()).items()
    app.fit({name: np.array(v.array if isinstance(v, umbel.Buffer) else v) for name, v in initial}, ctx)
    return call_of(ctx).report.columns


@pytest.mark.parametrize(
    ("model", "train", "expected"),
    [
        (LogisticRegression(), fit, NAMES),
        (SGDClassifier(), partial_fit, NAMES),
        (make_pipeline(StandardScaler(), SGDClassifier()), fit, NAMES),
        (make_pipeline(Normalizer(), SGDClassifier()), lambda m, x, y: fit(m[1], m[0].transform(x), y), NAMES),
        (SGDClassifier(), lambda m, x, y: partial_fit(m, x[[*SWAPPED]], y), SWAPPED),
        (SGDClassifier(), lambda m, x, y: clone(m).fit(x, y), NAMES),
        (SGDClassifier(), lambda m, x, y: copy.deepcopy(m).partial_fit(x, y), NAMES),
        (MLPClassifier(2), lambda m, x, y: pickle.loads(pickle.dumps(m)).partial_fit(x, y), NAMES),  # noqa: S301
        (
            SGDClassifier(average=True),
            lambda m, x, y: fit(m, x, y) if has_fit_parameter(m, "sample_weight") else m,
            NAMES,
        ),
        (SGDClassifier(), lambda m, x, y: fit(m, x.to_numpy(), y), ()),
        (make_pipeline(FunctionTransformer(lambda x: x[[*NAMES]]), SGDClassifier()), fit, ()),
    ],
)
def test_the_names_are_those_that_the_estimator_takes_by_position(model, train, expected):
    assert noted(model, train) == expected


@pytest.mark.parametrize("names", [[0, 1], ["a" * 20_000, "b" * 20_000]], ids=["numbers", "too long"])
def test_some_names_are_not_sent(names):
    assert noted(SGDClassifier(), fit, TABLE.set_axis(names, axis=1)) == ()


def test_one_silo_cannot_train_on_two_orders():
    with pytest.raises(DataMismatch, match="got 'age', 'pressure' and then 'pressure', 'age'"):
        noted(SGDClassifier(), lambda m, x, y: [partial_fit(m, part, y) for part in (x, x[[*SWAPPED]])])


# ---- the comparison


def compared(saved=None, **settings):
    """The state passes through JSON, as in a checkpoint."""
    return Columns(resolve(umbel.Job("a:b", **settings).manifest), json.loads(json.dumps(saved or {})))


def test_names_are_stored_once_enough_silos_agree_and_outlast_a_restart():
    columns = compared()
    assert all(columns.take(silo, NAMES) for silo in "aab")
    assert columns.state() == {}
    assert columns.take("c", NAMES)
    restarted = compared(columns.state())
    assert list(model_metadata(restarted.state()).values()) == ['["age", "pressure"]']
    assert not restarted.take("d", SWAPPED)


def test_other_names_without_a_conflict_go_on_and_are_never_stored():
    columns = compared()
    assert all(columns.take(silo, ("Age", "pressure") if silo == "d" else NAMES) for silo in "abcd")
    restarted = compared(columns.state())
    assert all(restarted.take(silo, NAMES) for silo in "abc")
    assert model_metadata(columns.state()) == model_metadata(restarted.state()) == {}
    assert not columns.take("e", ("weight", "Age"))


def test_the_initial_models_names_are_compared_but_need_the_silos_to_be_stored_again():
    columns = compared(compared(first_state(NAMES)).state())
    assert not columns.take("a", SWAPPED)
    assert model_metadata(columns.state()) == {}


def test_a_continued_job_keeps_the_names_and_cannot_declare_others(tmp_path):
    layout, columns = Layout.of({"w": np.zeros(1)}, ()), compared()
    assert all(columns.take(silo, NAMES) for silo in "abc")
    earlier, own = (CheckpointStore(tmp_path / name / "checkpoints", name) for name in ("earlier", "own"))
    earlier.save(3, layout.empty(), layout, {}, {"engine": SavedState(committed=3).to_json(), **columns.state()})
    other = umbel.Job("a:b", data={"features": SWAPPED}).manifest
    with pytest.raises(CheckpointError, match="was trained on the columns 'age', 'pressure'"):
        earlier_job.take_over(other, layout, earlier.load(), tmp_path / "earlier", own)
    earlier_job.take_over(umbel.Job("a:b").manifest, layout, earlier.load(), tmp_path / "earlier", own)
    assert features(own.load().info.path.parent) == NAMES
    assert not compared(own.load().state).take("a", SWAPPED)


def test_a_job_that_continues_one_with_masks_keeps_its_order(tmp_path):
    layout, columns = Layout.of({"w": np.zeros(1)}, ()), Columns(resolve(umbel.Job("a:b", **MASKS).manifest), {})
    assert all(columns.take(silo, NAMES) for silo in "abc")
    earlier, own = (CheckpointStore(tmp_path / name / "checkpoints", name) for name in ("earlier", "own"))
    earlier.save(3, layout.empty(), layout, {}, {"engine": SavedState(committed=3).to_json(), **columns.state()})
    same, other = (umbel.Job("a:b", data={"features": names}).manifest for names in (NAMES, SWAPPED))
    with pytest.raises(CheckpointError, match="was trained on columns in a different order"):
        earlier_job.take_over(other, layout, earlier.load(), tmp_path / "earlier", own)
    earlier_job.take_over(same, layout, earlier.load(), tmp_path / "earlier", own)
    assert [compared(own.load().state).take("a", names) for names in (NAMES, SWAPPED)] == [True, False]


# ---- whole jobs


MASKS = {"privacy": {"secureAggregation": "Everyone"}}
NOISE = {"unit": "Member", "epsilon": 8, "delta": 1e-5, "clip": 1}
EVALUATES = {"evaluation": {"everyRounds": 1}}
TEST_SILO = {"silos": [{"name": it, "dataset": it, "role": "Evaluate" if it == "d" else "Train"} for it in "abcd"]}


@pytest.mark.parametrize(
    ("swapped", "more"),
    [
        ("b", {}),
        ("b", {"compression": {"updates": "Int4"}}),
        ("b", {"rounds": {"mode": "Buffered", "total": 2}}),
        ("b", MASKS),
        ("b", {"privacy": {"differentialPrivacy": NOISE}, "strategy": {"weighting": "Uniform"}}),
        ("B", EVALUATES),
        ("D", EVALUATES | TEST_SILO | {"results": {"bySilo": True}}),
    ],
)
def test_another_order_fails_the_job_without_a_name_or_a_wrong_model(tmp_path, swapped, more):
    run = umbel.simulate(job(tmp_path, swapped, **more), out=tmp_path / "run", quiet=True)
    assert (run.outcome, run.reason) == ("Failed", f"ColumnsDiffer: {CONFLICT}")
    assert (run.path / "model.safetensors").exists() == swapped.isupper()  # then the first round was sound


def test_agreed_names_change_no_weight_and_the_loaded_model_insists_on_them(tmp_path):
    plain, named = (umbel.simulate(job(tmp_path, arrays=a), out=tmp_path / str(a), quiet=True) for a in (True, False))
    assert (features(plain.path), features(named.path)) == ((), NAMES)
    assert {name: a.tobytes() for name, a in named.model.items()} == {n: a.tobytes() for n, a in plain.model.items()}
    model = umbel.sklearn.load(SGDClassifier(), named.path / "model.safetensors", classes=[0, 1])
    assert model.predict(TABLE).tolist() == [1, 0]
    with pytest.raises(ValueError, match="same order"):
        model.predict(TABLE[[*SWAPPED]])


def test_silos_that_agree_go_on_under_masks(tmp_path):
    run = umbel.simulate(job(tmp_path, **MASKS, **EVALUATES), out=tmp_path / "run", quiet=True)
    assert (run.outcome, features(run.path)) == ("Complete", ())
    assert run.history[-1]["loss"] < 0.1


@pytest.mark.parametrize(("odd", "attempts"), [("1", 3), ("2", 2)], ids=["the fastest", "a later one"])
def test_a_device_with_another_order_is_refused_and_fails_no_job(tmp_path, odd, attempts):
    pool = {"silos": [], "pool": {"name": "phones"}, "privacy": {"allowSmallCohort": True, "minCohort": 3}}
    rounds = {"total": 2, "updates": 4, "quorum": 3}
    file = job(tmp_path, odd, rounds=rounds, **pool)
    devices = {"population": 4, "dataset": "{client}", "device": {"seconds": 1, "spread": 1}}
    run = umbel.simulate(file, **devices, out=tmp_path / "run", quiet=True)
    records = [json.loads(line) for line in (run.path / "server/state/history.jsonl").read_text().splitlines()]
    assert run.outcome == "Complete"
    assert features(run.path) == NAMES
    assert len(records) == attempts
    assert [it["rejected"] for it in records if it["outcome"] == "Committed"] == [{"OTHER_COLUMNS": 1}] * 2


def test_a_job_starts_from_such_a_model_only_in_its_order(tmp_path):
    first = umbel.simulate(job(tmp_path), out=tmp_path / "first", quiet=True)
    model = {"initial": {"from": "Checkpoint", "uri": str(first.path / "model.safetensors")}}
    assert features(umbel.simulate(job(tmp_path, model=model), out=tmp_path / "same", quiet=True).path) == NAMES
    other = umbel.simulate(job(tmp_path, "abc", model=model), out=tmp_path / "other", quiet=True)
    assert other.reason.startswith("ColumnsDiffer")
    with pytest.raises(umbel.UmbelError, match="has the features 'age', 'pressure'"):
        umbel.simulate(job(tmp_path, model=model, data={"features": SWAPPED}), out=tmp_path / "declared", quiet=True)


async def test_a_server_starts_with_the_names_of_its_initial_model(tmp_path):
    layout, columns = Layout.of({"w": np.zeros(1)}, ()), compared()
    assert all(columns.take(silo, NAMES) for silo in "abc")
    file = CheckpointStore(tmp_path / "earlier", "earlier").save(1, layout.empty(), layout, {}, columns.state()).path
    own = resolve(umbel.Job("a:b", model={"initial": {"from": "Checkpoint", "uri": str(file)}}).manifest)
    start = await starting_state(own, CheckpointStore(tmp_path / "own/checkpoints", "own"), [])
    assert not Columns(own, start.state).take("a", SWAPPED)


@pytest.mark.process
def test_a_real_run_under_masks_keeps_the_order_when_it_is_extended(tmp_path):
    """First only the masked updates have an order. After the restart all evaluations have the other order."""
    file = job(tmp_path, **MASKS, **EVALUATES)
    (tmp_path / "patients.py").write_text(CLIENT.replace("(held_out, y)", "(held_out.to_numpy(), y)"))
    command("run", file, "--out", tmp_path / "run")
    assert features(tmp_path / "run") == ()
    (tmp_path / "patients.py").write_text(CLIENT.replace('ctx.config["swapped"]', '"ABC"'))
    assert "ColumnsDiffer" in command("run", "--resume", tmp_path / "run", "--rounds", 3, fails=True)
