"""A job that an adapter cannot train is refused before round 1, with the line to write."""

import asyncio
import os
import re
import runpy
import sys

import numpy as np
import pytest
import yaml
from safetensors.numpy import save_file

import umbel
from umbel.cli.dry_run import render_plan
from umbel.client.initial import make
from umbel.job import FederatedJob
from umbel.server.initial_model import initial_model

os.environ.setdefault("KERAS_BACKEND", "jax")

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]

SCRIPT = """
import numpy as np
import umbel
from sklearn.linear_model import Ridge, SGDRegressor
from sklearn.neural_network import MLPRegressor
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import MinMaxScaler, RobustScaler, StandardScaler

def train(model, batches):
    open("trained", "w").close()
    list(batches)
    return model

functions = train, lambda model, batches: dict(loss=0), lambda: ([(np.eye(40, 2), np.ones(40))],) * 2

def of_sklearn(*steps, **options):
    return umbel.sklearn.federate(make_pipeline(*steps), *functions, features=2, classes=None, **options)

def of_keras(optimizer, **settings):
    import keras
    model = keras.Sequential([keras.Input((2,)), keras.layers.Dense(1, kernel_initializer="ones")])
    model.compile(getattr(keras.optimizers, optimizer)(**settings), "mse")
    return umbel.keras.federate(model, *functions)

def of_jax():
    return umbel.jax.federate(dict(w=np.ones(2, np.float32)), *functions)

app = """
NOVA, SCAFFOLD = {"name": "FedNova"}, {"name": "SCAFFOLD", "parameters": {"clientLearningRate": 0.1}}
CLIENTS = ('of_keras("SGD")', "of_jax()", "of_sklearn(SGDRegressor())")
PLAIN_MLP = 'MLPRegressor(solver="sgd", momentum=0, nesterovs_momentum=False)'
REFUSED = [
    *((app, {"name": "FedProx"}, "set mu to 0") for app in CLIENTS),
    *((app, strategy, "strategy: {name: FedAvg}") for app in CLIENTS for strategy in (SCAFFOLD, {"name": "Ditto"})),
    ("of_sklearn(RobustScaler(), SGDRegressor())", {}, "federate(…, pool_scalers=False)"),
    ("of_sklearn(StandardScaler(), SGDRegressor())", {"name": "Median"}, "federate(…, pool_scalers=False)"),
    ("of_sklearn(MinMaxScaler(), SGDRegressor())", {}, "use StandardScaler"),
]
CORRECTED = [
    ("of_jax()", {"name": "FedProx", "parameters": {"mu": 0}}),
    ("of_jax()", {"name": "Ditto", "parameters": {"lambda": 0}}),
    ("of_jax()", {"name": "APFL"}),
    ('of_keras("SGD", momentum=0.9)', NOVA | {"parameters": {"momentum": 0.9}}),
    (f"of_sklearn({PLAIN_MLP})", NOVA),
    ('of_sklearn(SGDRegressor(learning_rate="constant"))', NOVA),
    ("of_sklearn(RobustScaler(), SGDRegressor(), pool_scalers=False)", {}),
]


@pytest.fixture
def manifest(tmp_path, monkeypatch):
    def write(app, strategy, rounds=1, file=None):
        (tmp_path / "checked_script.py").write_text(SCRIPT + app)
        spec = {"app": {"client": "checked_script:app"}, "strategy": strategy, "rounds": {"total": rounds}}
        if file:
            spec["model"] = {"initial": {"from": "Checkpoint", "uri": str(file)}}
        spec["silos"] = [{"name": name, "dataset": "rows"} for name in "abc"]
        job = {
            "apiVersion": "umbel.dev/v1alpha1",
            "kind": "FederatedJob",
            "metadata": {"name": "checked"},
            "spec": spec,
        }
        (path := tmp_path / "job.yaml").write_text(yaml.safe_dump(job))
        return path

    monkeypatch.chdir(tmp_path)
    yield write
    sys.modules.pop("checked_script", None)


def test_an_estimator_without_a_warm_start_fails_before_round_one(manifest, tmp_path):
    assert umbel.simulate(manifest("of_sklearn(Ridge())", {}), quiet=True).code == "NoWarmStart"
    assert not (tmp_path / "trained").exists()


@pytest.mark.parametrize(("app", "strategy", "line"), REFUSED)
def test_it_is_refused_before_round_one_with_the_line_to_write(app, strategy, line, manifest, tmp_path):
    with pytest.raises(umbel.UmbelError, match=f"spec.app.client: .*{re.escape(line)}"):
        umbel.simulate(manifest(app, strategy), quiet=True)
    assert not (tmp_path / "trained").exists()


@pytest.mark.parametrize(("app", "strategy"), CORRECTED)
def test_the_corrected_job_trains(app, strategy, manifest, tmp_path):
    assert umbel.simulate(manifest(app, strategy), quiet=True).history[0]["committed"]
    assert (tmp_path / "trained").exists()


@pytest.mark.parametrize("app", ['of_keras("Adam")', "of_sklearn(MLPRegressor())", "of_sklearn(SGDRegressor())"])
def test_fednova_accepts_another_optimizer_since_it_is_right_for_equal_steps(app, manifest, capsys):
    assert umbel.simulate(manifest(app, NOVA)).history[0]["committed"]
    assert "keras" in app or "FedNova misweights" in "".join(capsys.readouterr())  # Keras tells at its first step


def test_a_server_and_a_dry_run_refuse_it_too(manifest, tmp_path):
    path = manifest("of_sklearn(RobustScaler(), SGDRegressor())", {})
    job = FederatedJob.model_validate(yaml.safe_load(path.read_text()))
    with pytest.raises(umbel.UmbelError, match="pool_scalers=False"):
        asyncio.run(initial_model(job, [str(tmp_path)]))
    with pytest.raises(umbel.UmbelError, match="pool_scalers=False"):
        render_plan(path, job)


def model_file(folder, app, value, marked):
    """Returns a file with the app's tensors. ``marked``: it names its buffers, as those that Umbel writes do."""
    (script := folder / "for_file.py").write_text(SCRIPT + app)
    arrays = make(runpy.run_path(str(script))["app"], 0, {}).arrays
    filled = {name: np.full_like(array, value) for name, array in arrays.items()}
    save_file(filled, file := folder / "start.safetensors", {"buffers": "[]"} if marked else None)
    return file


LINEAR, ROBUST = "of_sklearn(SGDRegressor())", "of_sklearn(RobustScaler(), SGDRegressor())"


@pytest.mark.parametrize(
    ("app", "strategy", "line"),
    [(LINEAR, {"name": "FedProx"}, "set mu to 0"), (ROBUST, {}, "pool_scalers=False")],
)
def test_a_job_that_starts_from_a_file_is_refused_as_early(app, strategy, line, manifest, tmp_path):
    path = manifest(app, strategy, file=model_file(tmp_path, app, 0, marked=False))
    with pytest.raises(umbel.UmbelError, match=f"spec.app.client: .*{line}"):
        umbel.simulate(path, quiet=True)
    with pytest.raises(umbel.UmbelError, match=f"spec.app.client: .*{line}"):
        asyncio.run(initial_model(FederatedJob.model_validate(yaml.safe_load(path.read_text())), [str(tmp_path)]))


def test_a_file_may_give_the_scale_that_cannot_be_pooled(manifest, tmp_path):
    run = umbel.simulate(manifest(ROBUST, {}, file=model_file(tmp_path, ROBUST, 3, marked=False)), quiet=True)
    assert run.history[0]["committed"]
    assert all((array == 3).all() for name, array in run.model.items() if "scaler" in name)


def test_a_job_that_only_evaluates_a_file_may_name_any_strategy(manifest, tmp_path):
    path = manifest(LINEAR, SCAFFOLD, rounds=0, file=model_file(tmp_path, LINEAR, 1, marked=True))
    assert umbel.simulate(path, quiet=True).history[-1]["loss"] == 0
