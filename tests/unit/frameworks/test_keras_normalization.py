"""A Normalization layer that each silo adapts ends with the mean and variance of the pooled data."""

import os
from copy import deepcopy

import numpy as np
import pytest
from safetensors.numpy import save_file

import umbel

from .silo import Silo, unused

os.environ.setdefault("KERAS_BACKEND", "jax")

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]

WARDS = [np.random.default_rng(age).normal([age, 1000], 4, (size, 2)) for age, size in [(10, 40), (45, 150), (80, 70)]]
POOLED = np.concatenate(WARDS)


def network():
    import keras

    return keras.Sequential([keras.Input((2,)), keras.layers.Normalization(name="scale")])


def silos(adapts_until=99, **settings):
    def train(model, data, ctx):
        if ctx.round <= adapts_until:
            model.get_layer("scale").adapt(data[0])

    app = umbel.keras.federate(network, train, unused, lambda ctx: ((WARDS[int(ctx.silo)],) * 2, None))
    return [Silo(deepcopy(app), name=str(number), state={}, **settings) for number in range(3)]


def fedavg(members, rounds, model=None):
    model = model or members[0].model
    weights = [silo.settings.get("weight", len(WARDS[int(silo.name)])) for silo in members]
    for _ in range(rounds):
        for silo in members:
            silo.model = model
            silo.train()
        model = {name: np.asarray(np.average([silo.model[name] for silo in members], 0, weights)) for name in model}
    return model


def assert_standardizes(model, data, folder):
    save_file(model, folder / "model.safetensors")
    loaded = umbel.keras.load(network(), folder / "model.safetensors")
    np.testing.assert_allclose(loaded(data), (data - data.mean(0)) / data.std(0), atol=1e-4)


@pytest.mark.parametrize("rounds", [1, 2, 3])
@pytest.mark.parametrize("settings", [{}, {"adapts_until": 1}, {"weight": 1}])
def test_the_loaded_model_standardizes_the_pooled_data(rounds, settings, tmp_path):
    assert_standardizes(fedavg(members := silos(**settings), rounds), POOLED, tmp_path)
    assert not members[0].notices


@pytest.mark.parametrize("rounds", [1, 2])
@pytest.mark.parametrize(("adapts_until", "data"), [(0, POOLED), (1, WARDS[0])])
def test_a_job_keeps_the_statistics_of_its_initial_model_unless_it_adapts(rounds, adapts_until, data, tmp_path):
    initial = fedavg(silos(), rounds)
    only_first_ward = silos(adapts_until)[:1]
    assert_standardizes(fedavg(only_first_ward, rounds=3, model=initial), data, tmp_path)


def test_a_model_without_the_buffer_loads_and_cannot_be_adapted(tmp_path):
    silo = silos()[0]
    del silo.model["scale.mean_pooled"]
    assert_standardizes(fedavg([silo], 1), WARDS[0], tmp_path)
    assert silo.codes == ["StatisticsNotPooled"]


def test_the_statistics_of_a_private_layer_are_not_sent():
    assert not fedavg(silos(local_parameters=["*.mean", "*.variance"]), 2)["scale.mean_pooled"].any()


@pytest.mark.parametrize("missed", [1, 2])
def test_a_silo_that_has_missed_a_round_says_that_the_statistics_are_not_the_pooled_ones(missed):
    members = silos()
    model = fedavg(members, rounds=missed - 1)
    model = fedavg(members[:2], rounds=1, model=model)  # the third silo misses this round
    members[2].round += 1
    fedavg(members, 1, model)
    assert [silo.notices for silo in members] == [[], [], ["adapted unevenly"]]


@pytest.mark.parametrize("held_out", [None, (WARDS[0],) * 2])
def test_a_silo_trains_with_its_own_statistics_even_before_evaluate_has_adapted_the_layer(held_out):
    def adapt(model, data, ctx):
        model.get_layer("scale").adapt(data[0])
        ctx.state["calls"] = ctx.state.get("calls", 0) + 1
        return {"spread": np.array(model(data[0])).std(), "calls": ctx.state["calls"], "draw": ctx.generator.random()}

    silo = Silo(umbel.keras.federate(network, adapt, adapt, lambda: ((WARDS[0],) * 2, held_out)), state={})
    silo.model, silo.round = fedavg(silos(), 1), 1
    silo.train()
    assert silo.metrics == pytest.approx({"spread": 1, "calls": 1, "draw": silo.context().generator.random()}, abs=1e-3)


def test_evaluate_is_not_tried_if_the_pooled_statistics_are_the_silos_own():
    def train(model, data):
        model.get_layer("scale").adapt(data[0])

    calls = []
    app = umbel.keras.federate(network, train, lambda model, data: calls.append(1), lambda: ((WARDS[0],) * 2, None))
    fedavg([Silo(app, name="0", state={})], 3)
    assert not calls


def test_a_layer_that_evaluate_adapts_too_trains_with_the_silos_own_statistics():
    def adapt(model, data):
        model.get_layer("scale").adapt(data[0])
        return {"spread": np.array(model(data[0])).std()}

    def app():
        return umbel.keras.federate(network, adapt, adapt, lambda ctx: ((WARDS[0],) * 2,) * 2)

    silo, model = Silo(app(), state={}), fedavg(silos(), 1)
    silo.train()
    (notice,) = silo.app.evaluate(model, silo.context()).metrics.remarks
    assert "spec.model.localParameters" in notice.text
    for process in (silo.app, app()):
        silo.app, silo.model = process, model
        silo.train()
        assert silo.metrics["spread"] == pytest.approx(1, abs=1e-3)
