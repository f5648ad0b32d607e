"""What a tree of JAX may hold beside the parameters, and how `train` may return it."""

from collections import OrderedDict

import jax
import numpy as np
import pytest

import umbel.jax
from umbel import Buffer, Context, buffer

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

BATCHES = [(np.ones((2, 1)), np.zeros(2))]


def federate(first, train):
    return umbel.jax.federate(first, train, lambda *_: {}, lambda: (BATCHES, None))


def first_of(app):
    return {name: np.array(getattr(value, "array", value)) for name, value in app.initial(Context()).items()}


def in_place(tree, batches):
    tree["w"] += len(list(batches))
    return 0.5


def in_another_mapping(tree, batches):
    return OrderedDict(w=tree["w"] + len(list(batches)))


@pytest.mark.parametrize("train", [in_place, in_another_mapping])
def test_the_trained_parameters_are_found(train):
    app = federate({"w": np.zeros(2, np.float32)}, train)
    update = app.fit(first_of(app), Context(round=1, config={"epochs": 2}))
    assert np.asarray(update.parameters["w"]).tolist() == [2, 2]


def test_statistics_are_buffers():
    one = np.ones(1, np.float32)
    tree = {"params": {"w": one}, "batch_stats": {"var": one}, "scale": buffer({"a": one, "b": one}), "n": buffer(one)}

    def train(given, batches):
        assert jax.tree_util.tree_map(np.shape, given["scale"]) == {"a": (1,), "b": (1,)}
        return given

    app = federate(tree, train)
    marked = {name for name, value in app.initial(Context()).items() if isinstance(value, Buffer)}
    assert marked == {"batch_stats.var", "scale.a", "scale.b", "n"}
    assert app.fit(first_of(app), Context(round=1)).parameters.keys() == first_of(app).keys()


def test_random_keys_stay_in_the_silo_and_differ_by_round():
    drawn = []

    def train(tree, batches):
        drawn.append(float(jax.random.normal(tree["key"])))
        return tree

    app = federate(lambda key: {"w": np.ones(1, np.float32), "key": key}, train)
    assert first_of(app).keys() == {"w"}
    for round_ in (1, 2, 1):
        app.fit(first_of(app), Context(round=round_))
    round_1, round_2, round_1_again = drawn
    assert round_1 == round_1_again != round_2
