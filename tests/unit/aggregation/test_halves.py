"""Models of 16-bit floats: their updates are half as large, and the sum is as exact as for float32."""

import numpy as np
import pytest

from umbel import Update
from umbel.aggregation.accumulator import Accumulator
from umbel.aggregation.checks import examine, examine_rows
from umbel.aggregation.next_model import next_model
from umbel.aggregation.strategy import Aggregate
from umbel.algorithms import create
from umbel.client.channel.memory import Buffers
from umbel.client.protocol.transfer import Transfer
from umbel.core.task_batch import JoinedJob
from umbel.core.working_copy import WorkingCopy
from umbel.sdk.api import ReturnError
from umbel.tensors.layout import Layout

every = pytest.mark.parametrize("dtype", ["float16", "bfloat16"])
DRAW = np.random.default_rng(5)


def model(dtype, count=1000):
    return {"w": DRAW.normal(size=count).astype(dtype), "mean": np.ones(3, dtype), "n": np.int64(3)}


@every
def test_updates_take_two_bytes_a_value_and_their_mean_is_that_of_exact_arithmetic(dtype):
    start = model(dtype)
    down = Layout.of(start, ["mean"])
    copy = WorkingCopy(down, (), down.empty(), down.empty())
    accumulator = Accumulator(down.update_layout())
    transfer = Transfer(JoinedJob("", 0, {}, down), down.update_layout(), Buffers(copy.model, copy._working))
    down.pack(start, copy.model)
    assert down.update_layout().nbytes == 2 * 1003 + 8
    accumulator.reset(weight_bound=6.0, trained_bound=1024.0)
    differences = []
    for weight in (1, 2, 3):
        parameters = copy.parameters({})
        parameters["w"] += DRAW.normal(scale=0.1, size=1000).astype(dtype)
        differences.append(parameters["w"] - start["w"])
        copy.take(Update(parameters), {})
        sent = np.frombuffer(b"".join(transfer.frames(gradients=False)), np.uint8).copy()
        assert examine(sent, down.update_layout(), 1024.0).fault is None
        accumulator.fold(sent, weight)
    out = down.empty()
    aggregate = Aggregate(weight=6.0, members=3, sums={})
    assert next_model(copy.model, down, accumulator, create("FedAvg", {}, "Examples"), aggregate, out, {}).finite
    wanted = start["w"].astype(float) + np.average(np.array(differences, float), axis=0, weights=(1, 2, 3))
    np.testing.assert_array_equal(down.views(out)["w"], wanted.astype(dtype))


@every
def test_values_that_are_not_finite_or_too_large_are_found(dtype):
    layout = Layout.of({"w": np.zeros(5, dtype)})
    for value, fault in ((np.nan, "NOT_FINITE"), (np.inf, "NOT_FINITE"), (2000, "OUT_OF_RANGE"), (1000, None)):
        update = np.full(5, value, dtype).view(np.uint8)
        assert examine(update, layout, 1024.0).fault == fault
        assert examine_rows(update[None], layout, 1024.0)[0].fault == fault


def test_a_value_that_does_not_fit_is_refused_in_the_client():
    down = Layout.of({"w": np.zeros(2, "float16")})
    copy = WorkingCopy(down, (), down.empty(), down.empty())
    with pytest.raises(ReturnError, match="NaN or infinite"), np.errstate(over="ignore"):
        copy.take(Update({"w": np.full(2, 1e6, np.float32)}), {})
