"""Buffered mode in simulations: FedBuff against its formula, and what it gains with slow clients."""

import heapq
import math
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from umbel.job import Strategy
from umbel.simulation.population.devices import Devices
from umbel.simulation.settings import prepare

from .histories import history
from .quadratic_silos import NAMES, QUADRATIC, ROUNDS, STEPS, descended, silos
from .stage import example, plan, run

SPREAD = {"seconds": 30, "spread": 1.0}


@pytest.mark.parametrize("client", STEPS, ids=["one by one", "together"])
def test_fedbuff_is_its_formula(tmp_path: Path, client: str) -> None:
    """The next model is x + mean(D_k / √(1 + s)), where a client began s rounds before and changed its model by D_k."""
    job = silos(Strategy(weighting="Uniform"))
    buffered = {"mode": "Buffered", "updates": 3, "quorum": 3, "timeout_seconds": 100_000}
    rounds = job.spec.rounds.model_copy(update=buffered)
    job = job.model_copy(update={"spec": job.spec.model_copy(update={"rounds": rounds})})
    seconds = Devices(prepare(job, {}, {"device": SPREAD}), takes_partial=True).seconds
    x, now, idle = 0.0, 0.0, list(range(4))
    training: list[tuple[float, int, float, int]] = []
    stale = 0
    for number in range(ROUNDS):
        for k in idle:
            heapq.heappush(training, (now + seconds(NAMES[k]), k, x, number))
        arrived = [heapq.heappop(training) for _ in range(3)]
        now, idle = arrived[-1][0], [k for _, k, _, _ in arrived]
        changes = [
            (descended(start, k, STEPS[client][k]) - start) / math.sqrt(1 + number - began)
            for _, k, start, began in arrived
        ]
        stale += sum(began < number for *_, began in arrived)
        x += float(np.mean(changes))
    assert stale, "no update was late, so that the test shows nothing"
    made, ended = run(tmp_path, prepare(job, {}, {"device": SPREAD}), QUADRATIC + client)
    assert ended.simulated == pytest.approx(now, abs=0.01)
    np.testing.assert_allclose(load_file(made.model)["w"], [x, x], rtol=1e-7)


@pytest.mark.parametrize("a", [0.0, 0.5, 1.0])
def test_fedasync_is_its_formula(tmp_path: Path, a: float) -> None:
    """Each update moves the model x to x + η·(1 + s)^−a·(x_k − x)."""
    job = silos(Strategy(name="FedAsync", parameters={"serverLearningRate": 0.6, "a": a}))
    rounds = job.spec.rounds.model_copy(update={"total": 12, "timeout_seconds": 100_000})
    job = job.model_copy(update={"spec": job.spec.model_copy(update={"rounds": rounds})})
    seconds = Devices(prepare(job, {}, {"device": SPREAD}), takes_partial=True).seconds
    x, steps = 0.0, STEPS["app = Quadratic()"]
    training = [(seconds(NAMES[k]), k, x, 0) for k in range(4)]
    for number in range(12):
        heapq.heapify(training)
        now, k, start, began = heapq.heappop(training)
        x += 0.6 * (1 + number - began) ** -a * (descended(start, k, steps[k]) - x)
        training.append((now + seconds(NAMES[k]), k, x, number + 1))
    made, ended = run(tmp_path, prepare(job, {}, {"device": SPREAD}), QUADRATIC + "app = Quadratic()")
    assert (ended.outcome, ended.rounds) == ("Complete", 12)
    np.testing.assert_allclose(load_file(made.model)["w"], [x, x], rtol=1e-7)


def test_rounds_do_not_wait_for_slow_clients(tmp_path: Path) -> None:
    made = {}
    for mode, selected in (("Synchronous", 1.0), ("Buffered", 2.0)):
        job = example(rounds={"mode": mode, "total": 6, "over_selection": selected})
        made[mode], ended = run(tmp_path / mode, plan(job, device=SPREAD))
        assert ended.outcome == "Complete"
        assert [record["full"] for record in history(made[mode])] == [12] * 6
    times = {mode: sum(record["seconds"]["train"] for record in history(of)) for mode, of in made.items()}
    assert times["Buffered"] < times["Synchronous"] / 2


def test_without_a_device_model_all_clients_take_turns(tmp_path: Path) -> None:
    """Training takes no virtual time then, so that all answers come at the same time."""
    job = silos(Strategy(weighting="Uniform"))
    rounds = job.spec.rounds.model_copy(update={"total": 40, "mode": "Buffered", "updates": 3, "quorum": 3})
    job = job.model_copy(update={"spec": job.spec.model_copy(update={"rounds": rounds})})
    made, _ = run(tmp_path, prepare(job, {}, {}), QUADRATIC + "app = Quadratic()")
    without_the_last = load_file(made.model)["w"][0]
    assert without_the_last > 1.0, (
        "the last silo has its best model at 2, and the others have theirs below 1 on average"
    )


def test_clients_that_drop_out_make_room_for_others(tmp_path: Path) -> None:
    job = example(rounds={"mode": "Buffered", "total": 20})
    made, ended = run(tmp_path, plan(job, device={**SPREAD, "dropOut": 0.5}))
    assert ended.outcome == "Complete"
    assert all(record["full"] == 12 for record in history(made))


def test_the_same_seed_gives_the_same_bytes(tmp_path: Path) -> None:
    job = example(rounds={"mode": "Buffered"})
    first, second = (run(tmp_path / name, plan(job, device=SPREAD))[0].model.read_bytes() for name in "ab")
    assert first == second
