"""Algorithms that keep something for each client, against references that are computed in another way."""

import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import load_file

from umbel.core import between_steps
from umbel.errors import CliError
from umbel.job import JobError, Model, Strategy
from umbel.simulation.settings import prepare

from .histories import history
from .quadratic_silos import CENTRES, CURVATURES, QUADRATIC, RATE, ROUNDS, STEPS, descended, silos
from .stage import Notes, example, run


@pytest.mark.parametrize("client", STEPS, ids=["one by one", "together"])
def test_scaffold_is_its_formula(tmp_path: Path, client: str) -> None:
    x, common, controls, steps = 0.0, 0.0, [0.0] * 4, STEPS[client]
    for _ in range(ROUNDS):
        ends = [descended(x, k, steps[k], common - controls[k]) for k in range(4)]
        new = [controls[k] - common + (x - ends[k]) / (steps[k] * RATE) for k in range(4)]
        common += np.mean(np.subtract(new, controls))
        x, controls = float(np.mean(ends)), new
    strategy = Strategy(name="SCAFFOLD", parameters={"clientLearningRate": RATE})
    made, ended = run(tmp_path, prepare(silos(strategy), {}, {}), QUADRATIC + client)
    assert ended.outcome == "Complete"
    np.testing.assert_allclose(load_file(made.model)["w"], [x, x], rtol=1e-7)


@pytest.mark.parametrize("client", STEPS, ids=["one by one", "together"])
def test_ditto_is_its_formula(tmp_path: Path, client: str) -> None:
    x, own, pull, steps = 0.0, [0.0] * 4, 0.7, STEPS[client]
    for _ in range(ROUNDS):
        own = [descended(own[k], k, steps[k], pull=pull, towards=x) for k in range(4)]
        x = float(np.mean([descended(x, k, steps[k]) for k in range(4)]))
    loss = np.mean([2 * CURVATURES[k] * (own[k] - CENTRES[k]) ** 2 for k in range(4)])
    made, _ = run(
        tmp_path, prepare(silos(Strategy(name="Ditto", parameters={"lambda": pull})), {}, {}), QUADRATIC + client
    )
    np.testing.assert_allclose(load_file(made.model)["w"], [x, x], rtol=1e-7)
    assert history(made)[-1]["evaluate"]["loss"] == pytest.approx(loss)


TORCH = f"""
import torch
import umbel.torch

def train(module, batches, ctx):
    curvature, centre, _ = WHAT[ctx.silo]
    optimizer = torch.optim.SGD(module.parameters(), {RATE})
    for _ in batches:
        optimizer.zero_grad()
        (curvature / 2 * (module["w"] - centre) ** 2).sum().backward()
        optimizer.step()

def evaluate(module, batches, ctx):
    return Quadratic().evaluate({{"w": module["w"].numpy(force=True)}}, ctx).metrics

def examples(ctx):
    return list(torch.zeros(60).chunk(WHAT[ctx.silo][2])), [torch.zeros(10)]

app = umbel.torch.federate(lambda: torch.nn.ParameterDict({{"w": torch.zeros(2).double()}}), train, evaluate, examples)
"""
HALF_STEP = f'        module["w"].data -= {RATE / 2} * module["w"].grad\n'
HALVED = TORCH.replace(f"(), {RATE})", f"(), {RATE / 2})")
HALF_BEFORE = HALVED.replace("        optimizer.step()\n", f"{HALF_STEP}        optimizer.step()\n")
HALF_AFTER = HALVED.replace("optimizer.step()\n", f"optimizer.step()\n{HALF_STEP}")
LEFT_EARLY = f"""
class Breaks(Quadratic):
    def fit(self, parameters, ctx):
        curvature, centre, steps = WHAT[ctx.silo]
        for step in ctx.steps(range(1, 10)):
            parameters["w"] = parameters["w"] - {RATE} * curvature * (parameters["w"] - centre)
            if step == steps:
                return umbel.Update(parameters)

app = Breaks()
"""
HIDDEN = """
class Copies(Quadratic):
    def fit(self, parameters, ctx):
        return super().fit({"w": parameters["w"].copy()}, ctx)

app = Copies()
"""
PARTLY = f"""
class Partly(Quadratic):
    def initial(self, ctx):
        return {{"w": np.zeros(1), "b": np.zeros(1)}}
    def fit(self, parameters, ctx):
        (curvature, centre, steps), w, b = WHAT[ctx.silo], parameters["w"], parameters["b"]
        for step in ctx.steps(range(1, 10)):
            w -= {RATE} * curvature * (w - centre)
            b = b - {RATE} * curvature * (b - centre)
            if step == steps:
                return umbel.Update({{"w": w, "b": b}})
    def evaluate(self, parameters, ctx):
        return super().evaluate({{"w": np.concatenate([*parameters.values()])}}, ctx)

app = Partly()
"""
OWN_OPTIMIZER = """
torch.optim.SGD([torch.zeros(1)], 0.1)  # from now on, the step of this class calls the hooks too

class Own(torch.optim.SGD):
    def step(self):
        return super().step()
"""
TWO_OPTIMIZERS = f"""
def train(module, batches, ctx):
    curvature, centre, _ = WHAT[ctx.silo]
    optimizers = [torch.optim.SGD([part], {RATE}) for part in module]
    for _ in batches:
        for part, optimizer in zip(module, optimizers):
            optimizer.zero_grad()
            (curvature / 2 * (part - centre) ** 2).sum().backward()
            optimizer.step()

def evaluate(module, batches, ctx):
    return Quadratic().evaluate({{"w": torch.cat([*module]).numpy(force=True)}}, ctx).metrics

app = umbel.torch.federate(lambda: torch.nn.ParameterList([*torch.zeros(2, 1).double()]), train, evaluate, examples)
"""


def apfl(tmp_path: Path, client: str) -> tuple[float, list[str]]:
    """Returns the last loss, and the notices that name APFL."""
    notes, job = Notes(), silos(Strategy(name="APFL", parameters={"alpha": 0.4}))
    made, _ = run(tmp_path, prepare(job, {}, {}), QUADRATIC + client, notes)
    return history(made)[-1]["evaluate"]["loss"], [
        note for note in notes.notes if ": APFL " in note and "spec." not in note
    ]


def mixed_loss(alpha: list[float], own: list[float], w: list[float]) -> Any:
    assert len({round(share, 6) for share in alpha}) > 2
    mixed = [alpha[k] * own[k] + (1 - alpha[k]) * w[k] for k in range(4)]
    return pytest.approx(np.mean([2 * CURVATURES[k] * (mixed[k] - CENTRES[k]) ** 2 for k in range(4)]))


@pytest.mark.parametrize(
    "client",
    [*STEPS, LEFT_EARLY, *(pytest.param(it, marks=pytest.mark.frameworks) for it in (TORCH, HALF_BEFORE))],
    ids=["one by one", "together", "left early", "torch", "changed before the step"],
)
def test_apfl_adapts_after_each_step_as_in_the_paper(tmp_path: Path, client: str) -> None:
    x, own, alpha, steps = 0.0, [0.0] * 4, [0.4] * 4, STEPS.get(client, [1, 5, 3, 4])
    for _ in range(ROUNDS):
        w = [x] * 4
        for k in range(4):
            for _ in range(steps[k]):
                gradient = CURVATURES[k] * (alpha[k] * own[k] + (1 - alpha[k]) * w[k] - CENTRES[k])
                slope = 2 * (own[k] - w[k]) * gradient  # the model has two equal components
                own[k] -= RATE * alpha[k] * gradient
                alpha[k], w[k] = min(1.0, max(0.0, alpha[k] - RATE * slope)), descended(w[k], k, 1)
        x = float(np.mean(w))
    assert apfl(tmp_path, client) == (mixed_loss(alpha, own, w), [])


@pytest.mark.parametrize(
    ("client", "most", "said"),
    [
        (HIDDEN, 512, "cannot see the weights"),
        (PARTLY, 512, "cannot see the weights"),
        pytest.param(
            TORCH.replace("torch.optim.SGD", "Own") + OWN_OPTIMIZER, 512, "cannot see", marks=pytest.mark.frameworks
        ),
        pytest.param(HALF_AFTER, 512, "cannot see", marks=pytest.mark.frameworks),
        pytest.param(TORCH + TWO_OPTIMIZERS, 512, "cannot see", marks=pytest.mark.frameworks),
        ("app = Many()", 2, "at most 2 local steps"),
    ],
    ids=["hidden", "partly hidden", "another optimizer", "changed after the step", "two optimizers", "too many"],
)
def test_apfl_says_when_it_adapts_only_once_a_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, client: str, most: int, said: str
) -> None:
    monkeypatch.setattr(between_steps, "PATH_STEPS", most)
    x, own, alpha, steps = 0.0, [0.0] * 4, [0.4] * 4, STEPS.get(client, [1, 5, 3, 4])
    for _ in range(ROUNDS):
        for k in range(4):
            mixed = alpha[k] * own[k] + (1 - alpha[k]) * x
            change = descended(mixed, k, steps[k]) - mixed
            slope = 2 * change * (own[k] - x)
            own[k] += alpha[k] * change
            alpha[k] = min(1.0, max(0.0, alpha[k] + slope / steps[k]))
        w = [descended(x, k, steps[k]) for k in range(4)]
        x = float(np.mean(w))
    loss, (notice,) = apfl(tmp_path, client)
    assert loss == mixed_loss(alpha, own, w)
    assert said in notice


COUNTING = """
import numpy as np
import umbel

class Counting(umbel.Client):
    def initial(self, ctx):
        return {"body": np.zeros(2, np.float32), "head.rounds": np.zeros((), np.int64)}
    def num_examples(self, ctx):
        return 10
    def fit(self, parameters, ctx):
        rounds = parameters["head.rounds"]
        assert rounds == (ctx.round - 1 if MANY else rounds)
        return umbel.Update({"body": parameters["body"] + 1, "head.rounds": rounds + 1})
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(5, {"accuracy": float(parameters["head.rounds"]) / 10})
app = Counting()
"""


@pytest.mark.parametrize("storage", ["Memory", "Disk"])
def test_private_parameters_stay_with_their_client(tmp_path: Path, storage: str) -> None:
    """All ten clients train in each round, and each counts its own rounds."""
    job = example(model=Model(localParameters=("head.*",)), rounds={"total": 3})
    given = {"population": 10, "cohort": 10, "dataset": "d-{client}", "clientState": {"storage": storage}}
    made, _ = run(tmp_path, prepare(job, {}, given), COUNTING.replace("MANY", "True"))
    assert load_file(made.model).keys() == {"body"}
    assert history(made)[-1]["evaluate"]["accuracy"] == pytest.approx(0.3)
    assert sorted(path.name for path in made.path.iterdir() if "client" in path.name) == []


def test_what_clients_keep_must_fit(tmp_path: Path) -> None:
    job = example(model=Model(localParameters=("head.*",)))
    given = {"population": 10**6, "cohort": 1000, "dataset": "d-{client}", "clientState": {"maxGB": 1e-6}}
    said = "simulation.yaml: clientState.maxGB: 1e-06 is too small, because up to 3,000 clients keep 2.4e-05 GB; "
    with pytest.raises(CliError, match=re.escape(said)):
        run(tmp_path, prepare(job, {}, given), COUNTING.replace("MANY", "False"))


def test_a_client_that_ignores_the_correction_is_named(tmp_path: Path) -> None:
    strategy = Strategy(name="SCAFFOLD", parameters={"clientLearningRate": RATE})
    _, result = run(tmp_path, prepare(silos(strategy), {}, {}), COUNTING.replace("MANY", "False"), Notes())
    assert result.reason.startswith("StrategyTermIgnored")


@pytest.mark.parametrize(
    ("strategy", "spec", "said"),
    [
        ({"name": "SCAFFOLD"}, {}, "spec.strategy.parameters.clientLearningRate: is missing; "),
        (
            {"name": "SCAFFOLD", "weighting": "Examples", "parameters": {"clientLearningRate": 1}},
            {},
            "spec.strategy.weighting: Examples is incompatible with strategy SCAFFOLD; use Uniform",
        ),
        ({"name": "Ditto"}, {"model": Model(localParameters=("w",))}, "spec.model.localParameters: Ditto keeps "),
    ],
)
def test_settings_that_an_algorithm_cannot_use_are_refused_before_anything_runs(
    strategy: dict[str, Any], spec: dict[str, Any], said: str
) -> None:
    with pytest.raises(JobError) as raised:
        prepare(silos(Strategy(**strategy), **spec), {}, {})
    assert str(raised.value).startswith(said)


def test_a_fault_in_the_training_of_the_clients_own_models_is_reported(tmp_path: Path) -> None:
    refusing = QUADRATIC.replace(
        "        terms =",
        "        assert not umbel.sdk.context.call_of(ctx).gradient_additions.needed, 'no terms'\n        terms =",
    )
    notes = Notes()
    job = silos(Strategy(name="Ditto", parameters={"lambda": 1.0}))
    _, ended = run(tmp_path, prepare(job, {}, {}), refusing + "app = Quadratic()", notes)
    assert ended.outcome == "Failed"
    assert any("no terms" in note for note in notes.notes)
