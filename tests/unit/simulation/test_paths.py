"""Clients that train one by one and clients that train together give the same updates."""

from collections.abc import Iterator

import numpy as np
import pytest

from umbel.client import initial
from umbel.client.environment.job_modules import imports_from
from umbel.client.loader import load
from umbel.core.task_batch import JoinedJob, TaskBatch
from umbel.job import Silo, Strategy
from umbel.sdk.api import Client
from umbel.simulation.batched_clients import BatchedClients
from umbel.simulation.executors.executor import clients_of
from umbel.simulation.one_by_one import OneByOne
from umbel.simulation.settings import prepare
from umbel.tensors.layout import Layout

from .stage import EXAMPLE, example, plan

SILOS = [f"client-{number}" for number in (1, 2, 3, 77, 5_000_000, 15_000_000)]


@pytest.fixture
def app() -> Iterator[Client]:
    with imports_from(str(EXAMPLE)):
        yield load("client:app", [str(EXAMPLE)])


@pytest.mark.parametrize(
    "strategy", [Strategy(), Strategy(name="FedProx", parameters={"mu": 2.0})], ids=["FedAvg", "FedProx"]
)
def test_both_paths_give_the_same_updates(app: Client, strategy: Strategy) -> None:
    of = plan(example(strategy=strategy))
    arrays, buffers, *_ = initial.make(app, 0, dict(of.job.spec.app.config))
    layout = Layout.of(arrays, buffers)
    joined = JoinedJob("", 0, {}, layout)
    model = layout.empty()
    layout.regions[0].of(model)[:] = np.random.default_rng(1).normal(0, 0.1, layout.regions[0].count)
    one, many = OneByOne(app, of, joined), BatchedClients(app, of, joined)
    shares = [1.0, 0.5, 0.01, 1.0, 0.8, 1.0]
    assert one.examples(SILOS) == many.examples(SILOS)
    for round in (1, 2):
        a, b = (path.train(TaskBatch(model, 0, round, SILOS, shares, strategy.parameters)) for path in (one, many))
        assert a.done == b.done == [5, 3, 1, 5, 4, 5]
        assert a.planned == b.planned == [5] * 6
        assert not np.array_equal(a.models[0], model)
        np.testing.assert_allclose(a.models.view(np.float32), b.models.view(np.float32), rtol=0, atol=1e-6)
    answers = [path.evaluate(TaskBatch(model, 2, 2, SILOS)) for path in (one, many)]
    for (n, mine, *_), (m, theirs, *_) in zip(*answers, strict=True):
        assert n == m == 50
        assert mine == pytest.approx(theirs, abs=1e-5)


def test_clients_with_settings_of_their_own_are_not_trained_at_once(app: Client) -> None:
    job = example()
    settings, joined = {"a": {"alpha": 2}}, JoinedJob("", 0, {}, Layout.of({"w": np.zeros(1, np.float32)}))
    silos = tuple(Silo(name=name, dataset="d", config=settings.get(name, {})) for name in "abc")
    own, common = (
        prepare(job.model_copy(update={"spec": job.spec.model_copy(update={"silos": listed})}), {}, {"cohort": 3})
        for listed in (silos, [silo.model_copy(update={"config": {}}) for silo in silos])
    )
    assert not isinstance(clients_of(app, own, joined), BatchedClients)
    assert isinstance(clients_of(app, common, joined), BatchedClients)
