"""Each algorithm achieves what it exists for, with a NumPy client and with the torch adapter.

Silo k has the loss ½·Σ curvature·(w − center)² over two weights, so optima are known in closed form.
"""

import tempfile
from pathlib import Path

import numpy as np
import pytest
from reference.usual_cases import NUMPY, USUAL
from safetensors.numpy import load_file

import umbel

TORCH = """
import torch, umbel

class Point(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.w = torch.nn.Parameter(torch.zeros(2, dtype=torch.float64))
        self.register_buffer("variance", torch.ones(1, dtype=torch.float64))

def loss(model, ctx):
    return (model.w.new_tensor(ctx.config["curvature"]) * (model.w - ctx.config["center"]) ** 2).sum() / 2

def train(model, batches, ctx):
    optimizer = torch.optim.SGD(model.parameters(), lr=ctx.config["rate"])
    for _ in batches:
        optimizer.zero_grad()
        loss(model, ctx).backward()
        optimizer.step()
    model.variance.fill_(ctx.config["variance"])

def evaluate(model, batches, ctx):
    return {"loss": loss(model, ctx).item()}

def examples(ctx):
    return list(torch.zeros(ctx.config["examples"], 1).tensor_split(ctx.config["steps"])), [torch.zeros(20, 1)]

app = umbel.torch.federate(Point, train, evaluate, examples)
"""
UNEQUAL_WORK = [
    {"center": 6.0, "steps": 1, "curvature": [2.0, 2.0]},
    {"center": 0.0, "steps": 10},
    {"center": -1.0, "steps": 6},
]
POOLED_OPTIMUM = (2 * 6 + 0 - 1) / (2 + 1 + 1)


@pytest.fixture(params=[NUMPY, pytest.param(TORCH, marks=pytest.mark.frameworks)], ids=["numpy", "torch"])
def folder(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    (tmp_path / "client.py").write_text(request.param)
    return tmp_path


def simulate(folder: Path, silos: list[dict], name: str, parameters=None, *, rounds=1, rate=0.1, **spec) -> umbel.Run:
    """``silos``: what differs from `USUAL` in each. Only the last model is evaluated."""
    job = umbel.Job(
        "client:app",
        config=USUAL | {"rate": rate},
        strategy={"name": name, "parameters": parameters or {}},
        rounds={"total": rounds, **spec.pop("closing", {})},
        evaluation={"everyRounds": rounds},
        privacy={"allowIndividualRelease": True, "allowSmallCohort": True, "minCohort": 1},
        silos=[{"name": f"s{n}", "dataset": "d", "config": own} for n, own in enumerate(silos)],
        **spec,
    )
    (folder / "job.yaml").write_text(job.yaml())
    run = umbel.simulate(folder / "job.yaml", out=tempfile.mkdtemp(dir=folder), quiet=True)
    assert run.outcome == "Complete"
    return run


def test_fedavg_with_one_step_reaches_the_optimum_of_the_pooled_examples(folder: Path) -> None:
    silos = [{"center": 4.0, "examples": 100}, {"center": 0.0, "examples": 60}, {"center": -5.0, "examples": 40}]
    assert simulate(folder, silos, "FedAvg", rounds=20, rate=0.5).model["w"] == pytest.approx([1, 1], abs=1e-4)


def test_server_momentum_crosses_a_flat_loss_sooner(folder: Path) -> None:
    plain = simulate(folder, [{}] * 3, "FedAvg", rounds=15, rate=0.01).model["w"]
    fast = simulate(folder, [{}] * 3, "FedAvgM", {"momentum": 0.9}, rounds=15, rate=0.01).model["w"]
    assert abs(fast[0] - 1) < abs(plain[0] - 1) / 2


@pytest.mark.parametrize("name", ["FedAdagrad", "FedYogi", "FedAdam"])
def test_an_adaptive_server_also_learns_a_weight_with_tiny_gradients(folder: Path, name: str) -> None:
    """FedAvg would move the second weight by 15 · 0.1 · 0.001."""
    run = simulate(folder, [{"curvature": [1.0, 0.001]}] * 3, name, {"tau": 1e-7, "serverLearningRate": 0.1}, rounds=15)
    assert run.model["w"][1] == pytest.approx(run.model["w"][0], rel=0.02)
    assert run.model["w"][1] > 0.5


def test_fedprox_holds_long_local_training_near_the_global_model(folder: Path) -> None:
    """The minimum of (w − 6)²/2 + 5·w²/2 is at 1."""
    silos = [{"center": 6.0, "steps": 40}] * 3
    assert simulate(folder, silos, "FedProx", {"mu": 5}).model["w"] == pytest.approx([1, 1])
    assert simulate(folder, silos, "FedAvg").model["w"][0] > 5.9


def test_fednova_approaches_the_pooled_optimum_as_the_learning_rate_falls(folder: Path) -> None:
    def error(name: str, rate: float) -> float:
        parameters = {"serverLearningRate": 0.1 / rate}  # so that each takes the same number of rounds
        if name == "FedNova":
            parameters["cap"] = 100  # the paper's step
        return abs(
            simulate(folder, UNEQUAL_WORK, name, parameters, rounds=15, rate=rate).model["w"][0] - POOLED_OPTIMUM
        )

    assert error("FedNova", 0.001) < error("FedNova", 0.01) / 5 < 0.02
    assert error("FedAvg", 0.001) > 2


def test_scaffold_reaches_the_pooled_optimum(folder: Path) -> None:
    run = simulate(folder, UNEQUAL_WORK, "SCAFFOLD", {"clientLearningRate": 0.1}, rounds=40)
    assert run.model["w"] == pytest.approx([POOLED_OPTIMUM] * 2, abs=1e-3)


def test_q_fedavg_lowers_the_loss_of_the_worst_silo(folder: Path) -> None:
    """The mean loss is least at 1/3. The sum of the losses to the power q + 1 = 6 is least where 2·w¹¹ = (1 − w)¹¹."""
    silos = [{"center": 0.0}, {"center": 0.0}, {"center": 1.0}]
    run = simulate(folder, silos, "q-FedAvg", {"q": 5, "clientLearningRate": 0.1}, rounds=40)
    assert run.model["w"] == pytest.approx([1 / (1 + 2 ** (1 / 11))] * 2, abs=1e-3)


@pytest.mark.parametrize(
    ("name", "parameters"),
    [("Median", {}), ("TrimmedMean", {"trim": 0.2}), ("Krum", {"faulty": 1}), ("MultiKrum", {"faulty": 1, "kept": 3})],
)
@pytest.mark.parametrize("fault", [{"center": -900.0}, {"variance": 1e5}], ids=["weights", "buffer"])
def test_a_robust_strategy_survives_a_faulty_silo(folder: Path, name: str, parameters: dict, fault: dict) -> None:
    silos = [fault, {"center": 0.9}, {"center": 1.1}, {"center": 0.7}, {"center": 1.3}]
    model = simulate(folder, silos, name, parameters, rate=1.0).model
    assert np.abs(model["w"] - 1).max() <= 0.3
    assert model["variance"] == 1


def test_fedasync_learns_from_one_update_at_a_time(folder: Path) -> None:
    run = simulate(folder, [{}] * 3, "FedAsync", rounds=40, rate=0.9, closing={"mode": "Buffered", "updates": 1})
    assert run.model["w"] == pytest.approx([1, 1], abs=0.01)


@pytest.mark.parametrize("name", ["Ditto", "APFL"])
def test_personal_models_fit_silos_that_no_global_model_fits(folder: Path, name: str) -> None:
    """The best global model is 0, with a mean loss of 6."""
    silos = [{"center": center, "steps": 5} for center in (-3.0, 0.0, 3.0)]
    (folder / "simulation.yaml").write_text("clientState: {write: [s0]}")
    run = simulate(folder, silos, name, rounds=15)
    assert run.history[-1]["loss"] < 0.1
    assert load_file(run.path / "silos/s0/state/model.safetensors")["w"] == pytest.approx([-3, -3], abs=0.3)


TWO_TASKS = """
import torch, umbel

def train(model, batches, ctx):
    first, second = {"s0": (1.0, 4.0), "s1": (2.0, 6.0), "s2": (3.0, None)}[ctx.silo]
    used = model["shared"] if second is None and ctx.config["unused"] == "left out" else model
    model["head"].requires_grad_(second is not None or ctx.config["unused"] != "frozen")
    if ctx.round > ctx.config.get("droppedAfter", ctx.round):
        used = model["shared"]
    optimizer = torch.optim.SGD(used.parameters(), lr=0.1)
    for _ in batches:
        model.zero_grad()
        loss = (model["shared"](torch.tensor(0)) - first).square().sum() / 2
        if second is not None:
            loss = loss + (model["head"](torch.tensor(0)) - second).square().sum() / 2
        elif ctx.config["unused"] == "other row":
            loss = loss + model["head"](torch.tensor(1)).square().sum() / 2
        loss.backward()
        optimizer.step()

def two_tasks():
    return torch.nn.ModuleDict({"shared": torch.nn.Embedding(1, 1), "head": torch.nn.Embedding(2, 1, sparse=True)})

def examples(ctx):
    return [torch.zeros(8, 1)] * ctx.config.get("batches", 3), [torch.zeros(24, 1)]

app = umbel.torch.federate(two_tasks, train, lambda model, batches: {"loss": 0.0}, examples)
"""


@pytest.mark.frameworks
@pytest.mark.parametrize("unused", ["no gradient", "left out", "other row", "frozen"])
def test_scaffold_trains_a_head_that_one_silo_does_not_use(tmp_path: Path, unused: str) -> None:
    (tmp_path / "client.py").write_text(TWO_TASKS)
    silos = [{"unused": unused}] * 3
    slower = unused in ("left out", "frozen")  # only two of the three updates move the head
    model = simulate(tmp_path, silos, "SCAFFOLD", {"clientLearningRate": 0.1}, rounds=60 if slower else 40).model
    assert (model["shared.weight"][0, 0], model["head.weight"][0, 0]) == pytest.approx((2, 5), abs=0.01)


@pytest.mark.frameworks
def test_scaffold_moves_no_parameter_that_all_silos_have_dropped_from_their_optimizers(tmp_path: Path) -> None:
    (tmp_path / "client.py").write_text(TWO_TASKS)
    silos = [{"unused": "no gradient", "batches": 2 + 2 * n, "droppedAfter": 2} for n in range(3)]
    before, after = (simulate(tmp_path, silos, "SCAFFOLD", {"clientLearningRate": 0.1}, rounds=n).model for n in (2, 4))
    assert (before["head.weight"] == after["head.weight"]).all()
    assert before["shared.weight"] != after["shared.weight"]


def test_scaffold_reaches_the_optimum_of_the_silos_that_train_a_tensor(tmp_path: Path) -> None:
    """The second silo makes its steps without touching the weights. The others' optimum is (2·6 − 1) / (2 + 1)."""
    (tmp_path / "client.py").write_text(NUMPY.replace("            w -= ", '            if ctx.silo != "s1": w -= '))
    run = simulate(tmp_path, UNEQUAL_WORK, "SCAFFOLD", {"clientLearningRate": 0.1}, rounds=60)
    assert run.model["w"] == pytest.approx([11 / 3] * 2, abs=1e-3)


KEPT_MOMENTUM = """
import torch, umbel

model = torch.nn.ParameterDict({"w": torch.zeros(1)})
optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.5)

def train(model, batches, ctx):
    model["w"].requires_grad_(ctx.round <= ctx.config["frozenAfter"])
    optimizer.param_groups[0]["momentum"] = ctx.config["momentum"]
    for _ in batches:
        optimizer.zero_grad()
        if model["w"].requires_grad:
            ((model["w"] - ctx.config["target"]).square().sum() / 2).backward()
        optimizer.step()

def examples(ctx):
    return [torch.zeros(16, 1)] * ctx.config["batches"], [torch.zeros(16, 1)]

app = umbel.torch.federate(model, train, lambda model, batches: {"loss": 0.0}, examples)
"""


@pytest.mark.frameworks
def test_scaffold_moves_no_parameter_that_all_silos_have_frozen(tmp_path: Path) -> None:
    silos = [{"target": 3 * n, "batches": 1 + 2 * n, "momentum": 0, "frozenAfter": 2} for n in range(3)]
    found = []
    for rounds in (2, 5):
        (folder := tmp_path / str(rounds)).mkdir()
        (folder / "client.py").write_text(KEPT_MOMENTUM)
        found.append(simulate(folder, silos, "SCAFFOLD", {"clientLearningRate": 0.1}, rounds=rounds).model["w"][0])
    assert found[0] == found[1] > 0


@pytest.mark.frameworks
def test_a_personal_model_has_a_momentum_of_its_own(tmp_path: Path) -> None:
    """With lambda 0, Ditto's personal model is what the silo would get by training alone."""
    (tmp_path / "client.py").write_text(KEPT_MOMENTUM)
    (tmp_path / "simulation.yaml").write_text("clientState: {write: [s0]}")
    silos = [{"target": target, "batches": 1, "momentum": 0.5, "frozenAfter": 9} for target in (1, 5, -20)]
    run = simulate(tmp_path, silos, "Ditto", {"lambda": 0}, rounds=4)
    weight = velocity = 0.0
    for _ in range(4):
        velocity = 0.5 * velocity + weight - 1
        weight -= 0.1 * velocity
    assert load_file(run.path / "silos/s0/state/model.safetensors")["w"][0] == pytest.approx(weight, rel=1e-5)
