"""The update that is computed from the user's arrays, and the arrays that are refused."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from umbel import Update
from umbel.client.channel.memory import Buffers
from umbel.client.protocol.transfer import Transfer
from umbel.core.task_batch import JoinedJob
from umbel.core.working_copy import WorkingCopy
from umbel.sdk.api import ReturnError
from umbel.tensors.layout import Layout, LayoutError, matches
from umbel.wire.frames import FRAME_BYTES

MANY = FRAME_BYTES // 4 + 5  # float32 values that need a second frame


def exchange_of(model, buffers=(), local=()):
    """Both ends of the silo's buffers: what the user's code gets of them, and what is sent of them."""
    down = Layout.of(model, buffers)
    copy = WorkingCopy(down, local, down.empty(), down.empty())
    down.pack(model, copy.model)
    return copy


def transfer(copy):
    return Transfer(JoinedJob("", 0, {}, copy.down), copy.down.update_layout(), Buffers(copy.model, copy._working))


def sent(copy, gradients=False):
    """The update as the server reads it."""
    sending = transfer(copy)
    flat = copy.down.update_layout().empty()
    flat[:] = np.frombuffer(b"".join(bytes(f) for f in sending.frames(gradients=gradients)), np.uint8)
    return copy.down.update_layout().views(flat)


tensors = st.lists(
    st.tuples(
        st.sampled_from(["float32", "float64", "int8", "uint8", "int32", "int64", "bool"]),
        st.lists(st.integers(0, 5), max_size=3),
        st.booleans(),
    ),
    min_size=1,
    max_size=8,
)


@settings(max_examples=100)
@given(tensors, st.integers(0, 2**32 - 1))
def test_the_update_is_the_difference_tensor_by_tensor(specs, seed):
    draw = np.random.default_rng(seed)
    model = {f"t{i}": np.asarray(draw.integers(0, 2, shape)).astype(d) for i, (d, shape, _) in enumerate(specs)}
    copy = exchange_of(model, [f"t{i}" for i, (*_, buffer) in enumerate(specs) if buffer])
    copy.parameters({})
    local = {n: np.asarray(draw.integers(0, 2, a.shape)).astype(a.dtype) for n, a in model.items()}
    copy.take(Update(local), {})
    for name, difference in sent(copy).items():
        wide = local[name].astype(difference.dtype)
        np.testing.assert_array_equal(difference, wide - model[name].astype(difference.dtype))


def test_frames_are_full_until_the_last_and_may_be_asked_for_again():
    copy = exchange_of({"w": np.zeros(MANY, np.float32), "n": np.zeros(3, np.int8)})
    parameters = copy.parameters({})
    parameters["w"][:] = np.arange(MANY)
    parameters["n"][:] = -1
    copy.take(Update(parameters), {})
    lengths = [len(f) for f in transfer(copy).frames(gradients=False)]
    assert lengths == [FRAME_BYTES, MANY * 4 + 3 * 8 - FRAME_BYTES]
    for _ in range(2):
        np.testing.assert_array_equal(sent(copy)["w"], np.arange(MANY, dtype=np.float32))
        np.testing.assert_array_equal(sent(copy)["n"], [-1, -1, -1])


def test_a_negative_difference_of_unsigned_integers_is_negative():
    copy = exchange_of({"n": np.array([200, 3], np.uint8)})
    copy.parameters({})
    copy.take(Update({"n": np.array([1, 4], np.uint8)}), {})
    np.testing.assert_array_equal(sent(copy)["n"], [-199, 1])


def test_float64_for_a_float32_parameter_is_cast():
    copy = exchange_of({"w": np.zeros(2, np.float32)})
    copy.parameters({})
    copy.take(Update({"w": np.array([0.1, 0.2])}), {})
    assert sent(copy)["w"].tolist() == np.array([0.1, 0.2], np.float32).tolist()


def test_gradients_leave_buffers_alone_unless_they_are_given():
    model = {"w": np.ones(2, np.float32), "mean": np.ones(1, np.float32), "n": np.ones((), np.int64)}
    copy = exchange_of(model, buffers=["mean"])
    copy.parameters({})
    copy.take(Update.from_gradients({"w": np.array([3.0, 4.0])}), {})
    assert {n: a.tolist() for n, a in sent(copy, gradients=True).items()} == {"w": [-3, -4], "mean": [0], "n": 0}
    copy.take(Update.from_gradients({"w": np.array([3.0, 4.0]), "mean": np.array([5.0])}), {})
    assert sent(copy, gradients=True)["mean"].tolist() == [4]


def test_gradients_need_every_trained_tensor():
    copy = exchange_of({"w": np.ones(2, np.float32), "v": np.ones(2, np.float32)})
    copy.parameters({})
    with pytest.raises(ReturnError, match="tensor 'v' is missing"):
        copy.take(Update.from_gradients({"w": np.zeros(2)}), {})


def test_two_tensors_of_the_working_copy_may_be_swapped():
    copy = exchange_of({"a": np.zeros(2, np.float32), "b": np.ones(2, np.float32)})
    parameters = copy.parameters({})
    copy.take(Update({"a": parameters["b"], "b": parameters["a"]}), {})
    assert {n: a.tolist() for n, a in sent(copy).items()} == {"a": [1, 1], "b": [-1, -1]}


@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf])
@pytest.mark.parametrize("where", [0, 70_000, 99_999])
def test_a_value_that_is_not_finite_is_found_by_its_tensor(value, where):
    copy = exchange_of({"a": np.zeros(3, np.float32), "b": np.zeros(100_000, np.float32)})
    parameters = copy.parameters({})
    parameters["b"][where] = value
    with pytest.raises(ReturnError, match="tensor 'b' has a NaN or infinite value"):
        copy.take(Update(parameters), {})


def test_large_but_finite_values_are_accepted():
    copy = exchange_of({"a": np.zeros(3, np.float32)})
    parameters = copy.parameters({})
    parameters["a"][:] = 3e38
    copy.take(Update(parameters), {})


def test_the_users_settings_of_numpy_change_nothing():
    copy = exchange_of({"a": np.zeros(3, np.float32), "b": np.zeros(3, np.float32)})
    with np.errstate(all="raise"):
        copy.take(Update({"a": np.full(3, 1e-30, np.float32), "b": np.full(3, 1e-60)}), {})
    assert sent(copy)["b"].tolist() == [0, 0, 0]


def test_memory_is_reused_from_round_to_round():
    copy = exchange_of({"w": np.zeros(2, np.float32)})
    addresses = {copy.parameters({})["w"].ctypes.data for _ in range(3)}
    assert len(addresses) == 1
    assert copy.model.ctypes.data not in addresses


def test_a_layout_with_a_tensor_that_the_model_lacks_is_refused():
    down = Layout.of({"w": np.zeros(2, np.float32)})
    with pytest.raises(LayoutError, match="asks for 'c'"):
        Transfer(
            JoinedJob("", 0, {}, down),
            Layout.of({"w": np.zeros(2), "c": np.zeros(2)}),
            Buffers(down.empty(), down.empty()),
        )


def test_private_tensors_are_told_apart_by_pattern_and_never_sent():
    copy = exchange_of({"w": np.zeros(2, np.float32)}, local=["head.*"])
    private = {"head.w": np.ones(2, np.float32), "head.b": np.ones(1, np.float32)}
    parameters = copy.parameters(private)
    parameters["head.w"] += 1
    assert private["head.w"].tolist() == [1, 1]  # handed out as a copy
    kept = copy.take(Update({"w": parameters["w"], "head.w": parameters["head.w"].astype(float)}), private)
    assert {n: (a.tolist(), a.dtype.name) for n, a in kept.items()} == {
        "head.w": ([2, 2], "float32"),
        "head.b": ([1], "float32"),
    }
    assert set(sent(copy)) == {"w"}


@pytest.mark.parametrize(
    ("returned", "fault"),
    [
        ({"head.v": np.zeros(1)}, "private tensor 'head.v' was not created by `initial`"),
        ({"head.w": np.zeros(3)}, "private tensor 'head.w' has shape"),
        ({"head.w": np.array([np.inf, 0])}, "private tensor 'head.w' has a NaN or infinite value"),
    ],
)
def test_an_invalid_private_tensor_is_refused(returned, fault):
    copy = exchange_of({"w": np.zeros(2, np.float32)}, local=["head.*"])
    with pytest.raises(ReturnError, match=fault):
        copy.take(Update({"w": np.zeros(2), **returned}), {"head.w": np.zeros(2, np.float32)})


def test_a_pattern_may_name_the_parts_of_a_compiled_module():
    assert matches("head.weight", ["_orig_mod.head.*"])
    assert matches("head.weight", ["module.head.*"])
    assert matches("net.head.weight", ["net.module.head.*"])
    assert not matches("head.weight", ["submodule.head.*"])
    assert not matches("body.weight", ["_orig_mod.head.*"])
