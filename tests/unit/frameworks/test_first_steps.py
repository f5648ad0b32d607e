"""What shows only when `train` runs: ``--try-train`` says what the job says, and a refused job commits no round."""

import contextlib
import importlib
import json
import sys
from pathlib import Path

import pytest

import umbel
from umbel.cli.dry_run import render_plan
from umbel.cli.main import run
from umbel.client.environment.job_modules import imports_from
from umbel.client.loader import load
from umbel.runner.planning.first_steps import first_steps
from umbel.runner.planning.option_checks import read_job
from umbel.sdk.step_counter import TRIAL_STEPS

from .silo import Silo

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]

PARTS = """
import torch
steps, lazy, by_client, scaler = 0, None, {}, torch.amp.GradScaler("cpu", init_scale=2.0**17)

def network():
    return torch.nn.ParameterDict({"w": torch.zeros(1)})

def sgd(model, momentum=0.5):
    return torch.optim.SGD(model.parameters(), 1, momentum)

def descend(model, batches, optimizer):
    for _ in batches:
        optimizer.zero_grad()
        (-model["w"]).sum().backward()
        optimizer.step()

def counting(model, batches):
    global steps
    for batch in batches:
        steps += 1
        descend(model, [batch], sgd(model))

def sharing(model, batches):
    global lazy
    lazy = lazy or sgd(model)
    descend(model, batches, lazy)

def scaled(model, batches):
    model.zero_grad()
    scaler.scale((-model["w"]).half().float().sum()).backward()
    scaler.step(sgd(model))
    scaler.update()

model = network()
optimizer = sgd(model)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
"""
HUGGING_FACE = """
import torch, umbel
app = umbel.transformers.federate(lambda: torch.nn.Linear(1, 1), lambda model, data: None, lambda: ([{}] * 40, None))
"""
SKLEARN = """
import numpy as np, umbel
from sklearn.linear_model import SGDRegressor

def train(model, batches):
    with open("result.txt", "w") as file:
        file.write("overwritten")
    raise umbel.Unsupported("write this")

app = umbel.sklearn.federate(
    SGDRegressor(), train, max, lambda: ([(np.eye(40, 2), np.ones(40))], None), features=2, classes=None
)
"""


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("umbel.runner.planning.first_steps.SECONDS", float("inf"))


def script(call, imports="from own import parts", model="lambda: torch.nn.ParameterDict({'w': torch.zeros(1)})", n=1):
    return f"""
import torch, umbel
{imports}
def train(model, batches, ctx):
    {call}
app = umbel.torch.federate({model}, train, max, lambda: ([torch.zeros(40)] * {n}, None))
"""


def manifest(text):
    """One update is enough for a round, so the job could go on without the silos that decline."""
    Path("own").mkdir()
    Path("own/parts.py").write_text(PARTS)
    Path("tried_script.py").write_text(text)
    spec = {
        "app": {"client": "tried_script:app"},
        "silos": [{"name": name, "dataset": "rows"} for name in "ab"],
        "rounds": {"total": 2, "quorum": 1},
        "privacy": {"minCohort": 1, "allowSmallCohort": True},
        "evaluation": {"everyRounds": 0},
    }
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "tried"}, "spec": spec}
    (path := Path("job.yaml").absolute()).write_text(json.dumps(job))
    return path


@pytest.fixture
def new_app(tmp_path):
    """Imports the script's files again at each call, as a new process does."""

    def imported():
        stack.close()
        for name in [name for name in sys.modules if name.partition(".")[0] == "own"]:
            del sys.modules[name]
        stack.enter_context(imports_from(str(tmp_path)))
        return load("tried_script:app", [str(tmp_path)])

    with contextlib.ExitStack() as stack:
        yield imported
    sys.modules.pop("own", None)


def tried(app, path):
    return [line.strip() for line in first_steps(app, read_job(path), {}, path.parent)]


def refusal_of(path, capsys, **settings):
    with pytest.raises(umbel.UmbelError) as refusal:
        umbel.simulate(path, **settings)
    assert "round 1/2" not in "".join(capsys.readouterr())
    return str(refusal.value).partition(" (see ")[0]


@pytest.mark.parametrize("settings", [{}, {"population": 3, "dataset": "rows-{client}"}])
def test_an_unsuitable_trainer_ends_the_simulation_and_the_dry_run(settings, new_app, capsys):
    said = refusal_of(path := manifest(HUGGING_FACE), capsys, **settings)
    assert said.endswith("return the Trainer, without calling `train`")
    with pytest.raises(umbel.UmbelError, match=said):
        tried(new_app(), path)


def test_a_global_optimizer_ends_a_simulation_but_is_right_for_real_silos(new_app, capsys):
    said = refusal_of(path := manifest(script("parts.sharing(model, batches)")), capsys)
    assert "create it at the top of the file" in said
    assert f"warning: a simulation would end at b: {said}" in tried(new_app(), path)


def test_an_optimizer_for_each_numbered_client_ends_a_simulation(new_app, capsys):
    path = manifest(script("parts.descend(model, batches, parts.by_client.setdefault(ctx.silo, parts.sgd(model)))"))
    assert "create it at the top of the file" in refusal_of(path, capsys, population=2, dataset="rows-{client}")


@pytest.mark.parametrize(
    ("imports", "name"), [("import own.parts", "own.parts.counting"), ("from own.parts import counting", "counting")]
)
def test_a_counter_in_another_file_gets_the_same_notice_in_both(imports, name, new_app, capsys):
    umbel.simulate(path := manifest(script(f"{name}(model, batches)", imports, n=TRIAL_STEPS + 5)))
    (notice,) = [line.removeprefix("notice: a: ") for line in tried(new_app(), path) if line.startswith("notice")]
    assert "has changed own.parts.steps, which a restart resets" in notice
    printed = "".join(capsys.readouterr())
    assert notice in printed
    assert "round 1/2" in printed
    assert importlib.import_module("own.parts").steps == 2 * TRIAL_STEPS


SCHEDULED = "parts.descend(model, batches, parts.optimizer); parts.scheduler.step()"


@pytest.mark.parametrize(
    ("text", "weights"),
    [
        (script(SCHEDULED, model="parts.model"), [1, 1 + 1.5 / 2, 1.75 + 1.75 / 4]),
        (script("parts.sharing(model, batches)"), [1, 2.5, 4.25]),
        (script("parts.scaled(model, batches)"), [0, 0, 1]),  # float16 ends below 2¹⁶
    ],
    ids=["scheduler", "optimizer", "scaler"],
)
def test_what_another_file_keeps_outlasts_restarts(text, weights, new_app):
    manifest(text)
    silo = Silo(new_app(), state={})
    for weight in weights:
        silo.app = new_app()
        silo.train()
        assert (silo.model["w"].item(), silo.notices) == (weight, [])


@pytest.mark.parametrize(
    ("call", "advice"),
    [
        ("parts.scaled(model, batches)", "A GradScaler skips steps"),
        ("parts.descend(parts.model, batches, parts.optimizer)", "return the trained copy"),
    ],
)
def test_the_notice_of_an_unchanged_model_fits_its_cause(call, advice, new_app):
    path = manifest(script(call))
    assert any("unchanged" in line and advice in line for line in tried(new_app(), path))


@pytest.mark.process
def test_a_dry_run_leaves_the_users_files_and_a_real_job_fails_with_its_message(capsys):
    path = manifest(SKLEARN)
    Path("result.txt").write_text("mine")
    assert "write this" not in render_plan(path, read_job(path)), "by default, nothing is trained"
    assert run(["run", str(path), "--dry-run", "--try-train"]) == 0
    assert "warning: a would decline: `fit`: write this" in capsys.readouterr().out
    assert Path("result.txt").read_text() == "mine"
    assert run(["run", str(path)]) == 1
    printed = "".join(capsys.readouterr())
    assert "write this" in printed
    assert "2/2 updates" not in printed
