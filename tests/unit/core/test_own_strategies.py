"""A user's strategy or algorithm on the coordinator and the participant, through a simulation."""

import json
from pathlib import Path
from textwrap import dedent, indent

import pytest
import yaml
from safetensors.numpy import load_file

import umbel

CLIENT = """
import numpy as np, umbel

class Stepping(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}
    def num_examples(self, ctx):
        return 20
    def training_loss(self, parameters, ctx):
        return 0.5
    def fit(self, parameters, ctx):
        step = 9 if ctx.silo == "d" else 1
        return umbel.Update({"w": parameters["w"] + step + ctx.strategy_parameters.get("mu", 0)}, {"loss": ctx.rounds})

app = Stepping()
"""
HEAD = """import umbel
from umbel.algorithms.fedavg import FedAvg
from umbel.aggregation.strategy import Admission, StrategyError
from umbel.algorithms.robust import Median
"""


def job_with(folder: Path, body: str, base: str = "FedAvg") -> Path:
    """In each of two rounds, three silos move the model by 1 and one by 9. ``body`` begins in line 6."""
    (folder / "client.py").write_text(CLIENT)
    (folder / "own.py").write_text(f"{HEAD}class Own({base}):\n{indent(dedent(body), '    ')}")
    spec = {
        "app": {"client": "client:app"},
        "strategy": {"name": "own:Own", "weighting": "Uniform"},
        "rounds": {"total": 2},
        "evaluation": {"everyRounds": 0},
        "silos": [{"name": name, "dataset": "d"} for name in "abcd"],
    }
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "own"}, "spec": spec}
    (folder / "job.yaml").write_text(yaml.safe_dump(job))
    return folder / "job.yaml"


def simulated(folder: Path, body: str, base: str = "FedAvg") -> umbel.Run:
    return umbel.simulate(job_with(folder, body, base), out=folder / "run", quiet=True)


def first_round(run: umbel.Run) -> dict:
    return json.loads((run.path / "server/state/history.jsonl").read_text().splitlines()[0])


def weight(run: umbel.Run) -> float:
    return load_file(run.path / "model.safetensors")["w"].item()


REFUSING = """
def admit(self, facts):
    if facts.norm > 5:
        raise StrategyError("too far")
    return super().admit(facts)
"""
BY_LOSS = """
scalars = frozenset({"training_loss"})
def admit(self, facts): return Admission(1.0, facts.scalars["training_loss"])
"""


@pytest.mark.parametrize(
    ("body", "result"),
    [("def step(self, aggregate, mean, where): return mean / 3", 2), ("defaults = {'mu': 2}", 10), (BY_LOSS, 3)],
    ids=["only step", "a default reaches the client", "training loss"],
)
def test_a_subclass_of_fedavg(tmp_path, body, result):
    run = simulated(tmp_path, body)
    assert (run.outcome, weight(run)) == ("Complete", pytest.approx(result))
    assert first_round(run)["train"] == {"loss": 2}, "the client knows the total of rounds"


def test_a_round_goes_on_without_a_refused_update(tmp_path):
    run = simulated(tmp_path, REFUSING)
    assert (run.outcome, weight(run)) == ("Complete", pytest.approx(2))
    assert first_round(run)["rejected"] == {"STRATEGY_REFUSED": 1}


@pytest.mark.parametrize(
    ("method", "start"),
    [
        *((method, "simulate") for method in ("configure", "admit", "step", "aggregate")),
        pytest.param("step", "run", marks=pytest.mark.process),
    ],
)
def test_an_exception_fails_the_job_and_names_its_place(tmp_path, method, start):
    job = job_with(tmp_path, f"def {method}(self, *arguments): raise KeyError('text')", "umbel.Algorithm")
    run = getattr(umbel, start)(job, out=tmp_path / "run", quiet=True)
    text = "" if method == "admit" else ": 'text'"  # it could quote a value of one silo
    assert run.reason == f"StrategyFailed: strategy own:Own raised KeyError{text} (own.py, line 6, in {method})"
    assert run.outcome == "Failed"
    if start == "run":
        frames = [line for line in (run.path / "server.log").read_text().splitlines() if '"traceback"' in line]
        assert len(frames) > 1
        assert frames[-1].endswith('own.py, line 6, in step"}')
    assert (run.path / "report.html").exists()


@pytest.mark.parametrize(("returned", "message"), [("None", "None"), ("total.update.repeat(7)", "shape (7,)")])
def test_a_change_that_does_not_fit_the_model_fails_the_job(tmp_path, returned, message):
    run = simulated(tmp_path, f"def aggregate(self, total): return {returned}", "umbel.Algorithm")
    assert f"`aggregate` returned {message}; return the model's change, shape (1,)" in run.reason
    assert (run.outcome, run.model) == ("Failed", {})


def test_an_exception_in_initial_names_its_place(tmp_path):
    job = job_with(tmp_path, "pass")
    (tmp_path / "client.py").write_text(CLIENT.replace('{"w": np.zeros(1)}', '{}["size"]'))
    with pytest.raises(umbel.UmbelError, match=r"`initial` raised KeyError: 'size' \(client.py, line 6, in initial\)"):
        umbel.simulate(job, out=tmp_path / "run", quiet=True)
    assert "Traceback" in (tmp_path / "run/clients.log").read_text()


@pytest.mark.parametrize(
    ("body", "base", "message"),
    [
        ("def train(self, silo): pass", "umbel.Algorithm", "has to call `silo.fit` once"),
        ("def train(self, silo): silo.fit(); silo.fit()", "umbel.Algorithm", "only once"),
        ("replies = ('x',)", "umbel.Algorithm", "return the names listed in its `replies`"),
        ("needs_steps = True", "umbel.Algorithm", "count them with `ctx.steps`"),
        ("def train(self, silo): 1 / 0", "umbel.Algorithm", r"ZeroDivisionError.*own.py, line 6, in train"),
        ("def __init__(self, *arguments): 1 / 0", "FedAvg", r"ZeroDivisionError.*own.py, line 6"),
        ("pass", "Median", "inspects individual updates; set spec.privacy.allowIndividualRelease"),
    ],
)
def test_a_wrong_class_is_explained(tmp_path, body, base, message):
    with pytest.raises(umbel.UmbelError, match=message):
        simulated(tmp_path, body, base)


def test_what_a_constructor_keeps_is_there_in_the_first_round(tmp_path):
    body = """
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.kept["step"] = 10
    def aggregate(self, total):
        self.kept["step"] += 1
        return self.kept["step"]
    """
    assert weight(simulated(tmp_path, body, "umbel.Algorithm")) == 11 + 12


def test_what_an_algorithm_has_removed_stays_removed_after_a_restart():
    before, after = (umbel.Algorithm({"serverLearningRate": 1.0}) for _ in range(2))
    before.kept["warmup"] = after.kept["warmup"] = 0.5
    before.restore({})
    assert before.kept.pop("warmup") == 0.5
    after.restore(before.state())
    assert after.kept == {}


@pytest.mark.process
def test_a_state_that_no_checkpoint_can_hold_is_named(tmp_path, capsys):
    body = "def aggregate(self, total): self.kept['last'] = None; return total.update"
    job = job_with(tmp_path, body, "umbel.Algorithm")
    message = "a checkpoint cannot store 'last'"
    umbel.simulate(job, out=tmp_path / "simulated")
    assert f"a real run would fail, since {message}" in capsys.readouterr().err
    run = umbel.run(job, out=tmp_path / "real", quiet=True)
    assert run.reason.startswith("StrategyFailed")
    assert message in run.reason


SCALAR_REPLY = """
scalar_replies = ("length",)
def train(self, silo):
    change = silo.fit().change[:, silo.tensors["w"]]
    return {"length": silo.round * abs(change).sum(axis=1, keepdims=True)}
def aggregate(self, total):
    assert total.tensors == {"w": slice(0, 1)}
    return total.scalars["length"] * 10**total.round
"""


def test_an_algorithm_knows_the_round_and_the_tensors_and_replies_with_a_number(tmp_path: Path) -> None:
    run = simulated(tmp_path, SCALAR_REPLY, "umbel.Algorithm")
    # The mean change is (1 + 1 + 1 + 9) / 4 = 3, and round r adds r × 3 × 10^r.
    assert run.model["w"] == pytest.approx(3 * 10 + 2 * 3 * 100)
    assert first_round(run)["train"] == {"loss": 2}


@pytest.mark.process
def test_a_scalar_reply_reaches_a_real_server(tmp_path: Path) -> None:
    run = umbel.run(job_with(tmp_path, SCALAR_REPLY, "umbel.Algorithm"), out=tmp_path / "run", quiet=True)
    assert run.model["w"] == pytest.approx(3 * 10 + 2 * 3 * 100)


def test_a_scalar_reply_is_refused_under_secure_aggregation(tmp_path: Path) -> None:
    job = job_with(tmp_path, SCALAR_REPLY, "umbel.Algorithm")
    manifest = yaml.safe_load(job.read_text())
    manifest["spec"]["privacy"] = {"secureAggregation": "Quorum"}
    job.write_text(yaml.safe_dump(manifest))
    with pytest.raises(umbel.UmbelError, match=r"has `scalar_replies`, which spec\.privacy\.secureAggregation"):
        umbel.simulate(job, out=tmp_path / "run", quiet=True)
