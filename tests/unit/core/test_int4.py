"""The 4-bit codec: its bytes, its pieces, and the memory that a silo needs for it."""

import tracemalloc

import numpy as np
import pytest

from umbel.core.int4_update import Int4Updates
from umbel.core.task_batch import JoinedJob, TaskBatch, TrainedBatch
from umbel.tensors import codecs, model_difference
from umbel.tensors.layout import Layout

MIXED = Layout.build(
    [
        ("large", "bfloat16", (2**20 + 77,), False),  # two pieces
        ("odd", "float32", (9,), False),
        ("few", "float64", (3,), False),
        ("mean", "float32", (20,), True),
        ("count", "int16", (2,), True),
    ]
)


def filled(layout: Layout, seed: int) -> np.ndarray:
    for view in layout.views(model := layout.empty()).values():
        view[...] = 3 * np.random.default_rng(seed).standard_normal(view.shape)
    return model


def sent(job: JoinedJob, local: np.ndarray, model: np.ndarray, state: dict) -> TrainedBatch:
    batch = TaskBatch(model, 0, 1, ["a"], states=[state])
    return Int4Updates(job, np.empty(job.reply_bytes, np.uint8)).encode(batch, TrainedBatch.before(batch, local[None]))


def test_the_bytes_are_those_of_the_protocol() -> None:
    values = np.array([3.5, -3.5, 0, 0.5, 1.1, -0.2, 2.9, -1, 1.5], np.float32)  # the scale is 0.5
    assert codecs.encode_values("int4", values).tobytes().hex(" ") == "00 3f 1f 98 8a 6e 8b"


def test_a_round_takes_at_most_28_percent_of_bfloat16() -> None:
    assert codecs.encoded_length("int4", MIXED) <= 0.28 * MIXED.nbytes


@pytest.mark.parametrize("value", [np.nan, np.inf])
def test_a_value_that_is_not_finite_arrives_as_one(value: float) -> None:
    data = codecs.encode_values("int4", np.array([value, *range(9)], np.float32))
    assert not np.isfinite(codecs.decode_values("int4", data, 10)).all()


def test_what_arrives_and_the_residual_add_up_to_the_updates() -> None:
    job = JoinedJob("", 0, {}, MIXED, codec="int4")
    model, local = filled(MIXED, 0), filled(MIXED, 1)
    up, state, totals = job.query.up, {}, dict.fromkeys(MIXED.views(model), 0.0)
    for _ in range(3):
        trained, reply = sent(job, local, model, state), up.empty()
        state = trained.states[0]
        # The codec decodes in place, from the end of the buffer.
        reply[-job.reply_bytes :] = trained.replies[0]
        codecs.decode("int4", up, reply)
        totals = {name: totals[name] + view.astype(float) for name, view in up.views(reply).items()}
    # The residual is one vector, with the 9 values of "odd" before those of "large".
    (residual,) = state.values()
    totals["odd"] += residual[:9].astype(float)
    totals["large"] += residual[9 : 9 + 2**20 + 77].astype(float)
    for name, array in MIXED.views(local).items():
        update = array.astype(float)
        if name != "mean":  # a floating-point buffer travels as its value, and all else as a difference
            update -= MIXED.views(model)[name].astype(float)
        np.testing.assert_allclose(totals[name], 3 * update, atol=0.02, err_msg=name)


def test_silos_get_the_bits_of_the_server_and_the_model_reaches_its_master() -> None:
    server, silo, wanted = filled(MIXED, 0), filled(MIXED, 0), MIXED.views(filled(MIXED, 1))
    masters = {"bfloat16": wanted["large"].astype("float32"), "float32": wanted["odd"], "float64": wanted["few"]}
    difference = np.empty(codecs.encoded_length("int4", MIXED), np.uint8)
    for number in range(4):
        MIXED.views(server)["count"][:] = number
        assert model_difference.advance(MIXED, server, masters, difference)
        list(model_difference.apply(MIXED, silo, difference))
        assert silo.tobytes() == server.tobytes()
    for name in ("large", "odd", "few"):
        np.testing.assert_allclose(MIXED.views(silo)[name].astype(float), wanted[name].astype(float), atol=0.01)


def test_a_silo_needs_less_than_a_float32_copy() -> None:
    layout = Layout.build([("w", "bfloat16", (2**25,), False)])
    job, model = JoinedJob("", 0, {}, layout, codec="int4"), layout.empty()
    tracemalloc.start()
    try:
        sent(job, model, model, {})
        _, peak_bytes = tracemalloc.get_traced_memory()
        assert peak_bytes < 4 * 2**25
    finally:
        tracemalloc.stop()
