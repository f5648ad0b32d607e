"""Keras' counts are not averaged over silos."""

from __future__ import annotations

import os

import numpy as np
import pytest

import umbel

from .silo import Silo

os.environ.setdefault("KERAS_BACKEND", "jax")

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]


def test_a_count_is_left_out_with_a_notice():
    import keras

    def network():
        model = keras.Sequential([keras.Input((1,)), keras.layers.Dense(1, activation="sigmoid")])
        model.compile("sgd", "binary_crossentropy", metrics=[keras.metrics.FalseNegatives(name="missed"), "accuracy"])
        return model

    def train(model, data):
        return model.fit(*data, verbose=0)

    def evaluate(model, data):
        return model.evaluate(*data, verbose=0, return_dict=True)

    data = np.zeros((4, 1)), np.ones(4)
    silo = Silo(umbel.keras.federate(network, train, evaluate, lambda: (data, data)), state={})
    silo.train()
    assert "count missed" in silo.notices
    assert set(silo.metrics) == set(silo.evaluate()) == {"loss", "accuracy"}
