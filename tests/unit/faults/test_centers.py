"""Jobs across centers with queues, in virtual time. `witness` checks each model against NumPy, and counts updates."""

import math
import os
import random
from collections import Counter
from dataclasses import replace

import pytest
from unit.faults.centers import Centers, Cluster
from unit.faults.faults import Faults
from unit.faults.server import SimulatedServer
from unit.rounds.play import job

from umbel.report import records
from umbel.report.energy.settings import Energy
from umbel.report.footprint import footprint
from umbel.rounds import reasons

DEADLINE = 40_000
ROUNDS = 4
SEEDS = int(os.environ.get("UMBEL_TEST_EXAMPLES") or 60)
DP_SGD = {"differentialPrivacy": {"unit": "Example", "epsilon": 3, "delta": 1e-6, "clip": 1}}
QUEUED = Cluster(trains=40.0, limit=150.0, queue=300.0, between_preemptions=200.0)


def centers_job(silos: int = 3, partial_updates: str = "Refuse", **spec):
    rounds = {"total": ROUNDS, "partialUpdates": partial_updates, **spec.pop("rounds", {})}
    return job(silos, rounds=rounds, activeDeadlineSeconds=DEADLINE, **spec)


def draw_world(seed: int) -> Centers:
    rng = random.Random(f"centers/{seed}")
    silos = rng.choice((3, 4, 5))
    the_job = centers_job(
        silos,
        rng.choice(("Refuse", "AsIs", "Rescale")),
        rounds={"quorum": rng.choice((3, silos))},
        evaluation={"everyRounds": rng.choice((1, 2))},
        privacy=rng.choice(({}, DP_SGD)),
    )
    clusters = [
        Cluster(
            trains=rng.choice((10.0, 40.0, 70.0)),
            limit=rng.choice((100.0, 400.0)),
            queue=rng.choice((0.0, 20.0, 400.0)),
            between_preemptions=rng.choice((math.inf, 150.0)),
            kills=rng.choice((0.0, 0.5)),
            pause_after=rng.choice((None, 8.0)),
            lag=rng.choice((1.0, 30.0)),
        )
        for _ in range(silos)
    ]
    faults = Faults(crash=rng.choice((0.0, 0.01)), suspend=rng.choice((0.0, 0.05)), unlisted=rng.choice((0.0, 0.05)))
    return Centers(the_job, clusters, seed, faults)


def test_any_mix_of_queues_pauses_and_restarts_keeps_the_invariants() -> None:
    seen: Counter[str] = Counter()
    for seed in range(SEEDS):
        world = draw_world(seed)
        try:
            outcome = world.run(3 * DEADLINE)
        except Exception as error:
            raise AssertionError(f"draw_world({seed}): {error}") from error
        assert outcome.phase == "Complete", (seed, outcome)
        seen["crashes"] += outcome.crashes
        seen["pauses"] += sum(center.pauses for center in world.centers)
        seen["partial"] += sum(record["partial"] for record in world.history)
        seen["held"] += sum("idleSeconds" in record for record in world.history)
    assert min(seen.values()) >= SEEDS / 3, seen


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("pause_after", [None, 8.0])
def test_every_center_is_in_every_round_and_evaluation_at_no_extra_budget(seed: int, pause_after: float | None) -> None:
    the_job = centers_job(privacy=DP_SGD, evaluation={"everyRounds": 1}, metrics=[{"name": "loss", "min": 0, "max": 5}])
    world = Centers(the_job, [replace(QUEUED, pause_after=pause_after)] * 3, seed)
    assert world.run(DEADLINE).reason == reasons.ALL_ROUNDS_COMMITTED
    attendance = [(record["attempt"], record["full"], record["evaluation"]["silos"]) for record in world.history]
    assert attendance == [(1, 3, 3)] * ROUNDS
    assert world.snapshot["charged"] == [ROUNDS, ROUNDS]


@pytest.mark.parametrize("seed", range(8))
def test_long_epochs_are_trained_in_full_without_a_timeout(seed: int) -> None:
    """Epochs and evaluations outlast the default of 600 s, across queues, pauses, kills and restarts of the server."""
    rng = random.Random(seed)
    rounds = {"total": 2, "timeoutSeconds": None}
    cluster = Cluster(trains=1500.0, evaluates=700.0, queue=900.0, between_preemptions=8000.0, kills=1.0)
    clusters = [replace(cluster, trains=rng.uniform(700, 2000), pause_after=rng.choice((None, 60.0))) for _ in range(3)]
    world = Centers(centers_job(3, "AsIs", rounds=rounds), clusters, seed, Faults(crash=0.002))
    assert world.run(DEADLINE).reason == reasons.ALL_ROUNDS_COMMITTED
    assert [(record["full"], record["evaluation"]["silos"]) for record in world.history] == [(3, 3)] * 2


def test_time_in_a_queue_is_not_compute_time() -> None:
    world = Centers(centers_job(), [replace(QUEUED, between_preemptions=math.inf, limit=90.0)] * 3, seed=1)
    world.run(DEADLINE)
    assert sum(record["seconds"]["train"] for record in world.history) > 1000
    watts = Energy().model_copy(update={"client_watts": 3.6e6, "idle_watts": 3.6e6})
    used = footprint([records.parse(record) for record in world.history], watts)
    # At these watts, a kWh is a second. The centers know for how long they were running.
    billed = sum(center.billed_seconds for center in world.centers)
    assert ROUNDS * 3 * (40 + 5) <= round(used.computing) <= used.computing + used.waiting <= 1.1 * billed
    for record in world.history:
        # A center trains for 40 s, and may lose less than that at one time limit.
        assert 3 * 40 <= round(record["clientSeconds"]) <= 3 * 81
        evaluating = record["seconds"]["evaluate"] - record.get("idleSeconds", {}).get("evaluate", 0)
        assert evaluating <= 2 * 5 + 2, "an evaluation takes 5 s, and may be lost once"


def test_an_attempt_that_a_queue_has_ended_is_recorded_as_excused(monkeypatch: pytest.MonkeyPatch) -> None:
    published = set()
    publish = SimulatedServer.publish

    async def note_and_publish(server, record, state) -> None:
        published.add((record.outcome, record.to_json().get("excused")))
        await publish(server, record, state)

    monkeypatch.setattr(SimulatedServer, "publish", note_and_publish)  # the simulated disk keeps only committed rounds
    # With three of four updates, a round is not held open, so a center that is killed makes the attempt fail.
    the_job = centers_job(4, rounds={"updates": 3, "quorum": 3})
    Centers(the_job, [replace(QUEUED, queue=60.0, between_preemptions=60.0, kills=1.0)] * 4, seed=1).run(DEADLINE)
    assert {("Committed", None), ("Abandoned", True)} <= published
    assert ("Committed", True) not in published
