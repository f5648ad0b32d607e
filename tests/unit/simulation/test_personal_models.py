"""A simulation selects the silos that a server would, and leaves named clients the models that they evaluated."""

from pathlib import Path
from typing import Any

import pytest
from safetensors.numpy import load_file
from unit.rounds.play import Play, job, last

from umbel.job import JobError
from umbel.rounds import actions as do
from umbel.rounds import events as ev

from .experiment import client, manifest, simulate

OVERFITS = """
import numpy as np, umbel

STEP = {"silo-1": 1.0, "silo-2": -3.0, "silo-3": 5.0}

class Overfits(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1), "shared": np.zeros(1)}
    def num_examples(self, ctx):
        return 20
    def fit(self, parameters, ctx):
        umbel.Proximal(parameters, ctx)
        parameters["w"] += STEP[ctx.silo]
        parameters["shared"] += 1
        return umbel.Update(parameters)
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, {"loss": float((parameters["w"][0] - 2 * STEP[ctx.silo]) ** 2)})

app = Overfits()
"""


@pytest.mark.parametrize(
    ("strategy", "private"), [({"name": "Ditto", "parameters": {"lambda": 0}}, []), ("FedAvg", ["w"])], ids=str
)
def test_a_named_client_is_left_its_last_and_its_best_model(tmp_path: Path, strategy: Any, private: list[str]) -> None:
    (tmp_path / "steady.py").write_text(OVERFITS)
    model = {"keep": {"metric": "loss"}, "localParameters": private}
    path = manifest(tmp_path, rounds=5, silos=3, strategy=strategy, model=model)
    run = simulate(path, clientState={"write": ["silo-2"]})
    state = run.path / "silos/silo-2/state"
    assert load_file(state / "best-personal.safetensors") == pytest.approx({"w": -6, "shared": 2})
    assert load_file(state / "model.safetensors") == pytest.approx({"w": -15, "shared": 5})
    assert not list(run.path.glob("silos/silo-1/state/*"))


@pytest.mark.parametrize("name", ["client-0", "client-6", "client-01", "3", "silo-1"])
def test_only_a_client_can_be_named(tmp_path: Path, name: str) -> None:
    with pytest.raises(
        JobError, match=r"clientState\.write: .* is not the name of a client; use names from client-1 to client-5"
    ):
        simulate(manifest(tmp_path), population=5, dataset="part-{client}", clientState={"write": [name]})


@pytest.mark.parametrize("seed", range(3))
def test_listed_silos_are_selected_as_by_a_server(tmp_path: Path, seed: int) -> None:
    """Silo k adds 3·2^k, so the mean of three updates has one bit for each selected silo."""
    rounds = {"total": 1, "updates": 3, "overSelection": 1}
    server = Play(job(7, rounds=rounds, seed=seed), members=None)
    server.join(*(names := [f"s{n}" for n in range(7)]))
    selected = last(server.tell(ev.MembersChanged(frozenset(names))), do.OpenRound).cohort
    client(tmp_path, fit="umbel.Update(dict(w=w + 3 * 2 ** int(ctx.silo[1:])))")
    silos = [{"name": name, "dataset": "d"} for name in names]
    run = simulate(manifest(tmp_path, rounds=rounds, seed=seed, silos=silos))
    assert run.model["w"] == pytest.approx(sum(2 ** int(name[1:]) for name in selected))
