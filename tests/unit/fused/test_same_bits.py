"""The fused loops give the bits of the NumPy code, which is their definition. Numba really compiles them."""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from umbel.aggregation.accumulator import Accumulator
from umbel.aggregation.checks import examine
from umbel.aggregation.next_model import next_model
from umbel.aggregation.strategy import Aggregate
from umbel.algorithms import create
from umbel.common import cores
from umbel.core.int4_update import Int4Updates
from umbel.core.silo_state import RESIDUAL
from umbel.core.task_batch import JoinedJob, TaskBatch, TrainedBatch
from umbel.fused import compiler, loops
from umbel.sizing import kernels
from umbel.tensors import codecs, model_difference
from umbel.tensors.layout import Layout

pytestmark = [pytest.mark.frameworks, pytest.mark.parametrize("dtype", compiler.DTYPES)]

Compare = Callable[[Callable[[], Any]], Counter[str]]

SEEDS = st.integers(0, 2**32 - 1)
# Whole blocks, a last block of 1,025 to 1,031 values, and a short one.
COUNTS = st.builds(lambda blocks, rest: 1024 * blocks + rest, st.integers(1, 4), st.sampled_from([0, 1, 7, 8, 9, 777]))
KINDS = st.sampled_from(["normal", "ties", "subnormal", "any size", "zeros", "one not finite", "any bits"])


def make_values(kind: str, seed: int, count: int, dtype: str) -> np.ndarray:
    random = np.random.default_rng(seed)
    values = random.standard_normal(count).astype(np.float32)
    if kind == "ties":  # with a 7 in each group its scale is 1, and every other value lies between two levels
        values = (random.integers(-14, 15, count) / 2).astype(np.float32)
        values[::64] = 7
    elif kind == "subnormal":
        values *= np.float32(2.0 ** -random.integers(120, 149))
    elif kind == "any size":
        values *= np.repeat(2.0 ** random.integers(-149, 125, count), 64)[:count].astype(np.float32)
    elif kind == "zeros":
        values = np.copysign(np.float32(0), values)
    elif kind == "one not finite":
        values[random.integers(count)] = random.choice([np.inf, -np.inf, np.nan, -np.nan])
    elif kind == "any bits":
        return random.integers(0, 256, count * np.dtype(dtype).itemsize, np.uint8).view(dtype)
    return values.astype(dtype)


def layout_of(count: int, dtype: str) -> Layout:
    return Layout.build([("w", dtype, (count,), False)])


@pytest.fixture(scope="module")
def compiled_kernels() -> dict[compiler.Kernel, Any]:
    """Those that any job chooses."""
    large = Layout.build([(dtype, dtype, (10**9,), False) for dtype in compiler.DTYPES])
    chosen = kernels.choose_for_encoding(large, "int4") + kernels.choose_for_receiving(large, model_differences=True)
    chosen += kernels.choose_for_server(large, "int4", "int4", "DiLoCo") + kernels.choose_for_server(large, "", "", "")
    compiler.compile_kernels(chosen)
    ready = dict(compiler.compiled)
    compiler.compiled.clear()
    assert ready.keys() == set(chosen)
    return ready


@pytest.fixture
def compare(compiled_kernels: dict[compiler.Kernel, Any]) -> Iterator[Compare]:
    """Runs some work without and with the loops, and compares the bits of its results. Counts the kernels' calls."""

    def run_both(work: Callable[[], Any]) -> Counter[str]:
        calls: Counter[str] = Counter()

        def count_calls(kernel: compiler.Kernel) -> Callable[..., Any]:
            return lambda *arguments: calls.update([kernel.name]) or compiled_kernels[kernel](*arguments)

        compiler.compiled.clear()
        with np.errstate(all="ignore"):
            expected = work()
            compiler.compiled.update({kernel: count_calls(kernel) for kernel in compiled_kernels})
            actual = work()
        for one, other in zip(actual, expected, strict=True):
            np.testing.assert_array_equal(*(np.atleast_1d(result).view(np.uint8) for result in (one, other)))
        return calls

    yield run_both
    compiler.compiled.clear()


def encode_update(trained: np.ndarray, received: np.ndarray, residual: np.ndarray, max_abs: float) -> list[np.ndarray]:
    """Returns a silo's reply and its next residual."""
    job = JoinedJob("", 0, {}, layout_of(len(trained), trained.dtype.name), codec="int4", max_abs=max_abs)
    batch = TaskBatch(received.view(np.uint8), 0, 1, ["a"], states=[{RESIDUAL + "weights": residual.copy()}])
    before = TrainedBatch.before(batch, trained.view(np.uint8)[np.newaxis])
    after = Int4Updates(job, np.empty(job.reply_bytes, np.uint8)).encode(batch, before)
    return [after.replies[0], after.states[0][RESIDUAL + "weights"]]


def decode_update(encoded: np.ndarray, layout: Layout) -> np.ndarray:
    buffer = layout.empty()
    buffer[-len(encoded) :] = encoded
    codecs.decode("int4", layout, buffer)
    return buffer


@given(kinds=st.tuples(KINDS, KINDS, KINDS), seed=SEEDS, count=COUNTS, max_abs=st.sampled_from([0.0, 3.0, 1024.0]))
def test_an_update_and_its_residual(
    compare: Compare, dtype: str, kinds: tuple[str, str, str], seed: int, count: int, max_abs: float
) -> None:
    trained = make_values(kinds[0], seed, count, dtype)
    received = make_values(kinds[1], seed + 1, count, dtype)
    residual = make_values(kinds[2], seed + 2, count, "bfloat16")
    assert compare(lambda: encode_update(trained, received, residual, max_abs))["encode_update"] == 1
    zeros = np.zeros(count, "bfloat16")  # so that ties and subnormals reach the codec as they are
    compare(lambda: encode_update(trained, zeros.astype(dtype), zeros, max_abs))


@given(kind=KINDS, seed=SEEDS, count=COUNTS, any_bytes=st.booleans())
def test_decoding_and_adding(compare: Compare, dtype: str, kind: str, seed: int, count: int, any_bytes: bool) -> None:
    layout = layout_of(count, dtype)
    weights = make_values(kind, seed, count, dtype)
    encoded = codecs.encoded("int4", layout, make_values(kind, seed + 1, count, dtype).view(np.uint8))
    if any_bytes:
        encoded = np.random.default_rng(seed).integers(0, 256, len(encoded), np.uint8)

    def work() -> list[np.ndarray]:
        model = weights.copy().view(np.uint8)
        list(model_difference.apply(layout, model, encoded))
        return [decode_update(encoded, layout), model]

    assert compare(work)["add_difference"] == 1


@given(kinds=st.tuples(KINDS, KINDS), seed=SEEDS, count=COUNTS)
def test_the_models_difference(compare: Compare, dtype: str, kinds: tuple[str, str], seed: int, count: int) -> None:
    layout = layout_of(count, dtype)
    masters = {dtype: make_values(kinds[0], seed, count, "float32")}

    def work() -> list[Any]:
        model = make_values(kinds[1], seed + 1, count, dtype).view(np.uint8)
        difference = np.empty(codecs.encoded_length("int4", layout), np.uint8)
        return [model_difference.advance(layout, model, masters, difference), model, difference]

    assert compare(work)["encode_difference"] == 1


@given(
    kinds=st.tuples(KINDS, KINDS),
    seed=SEEDS,
    count=COUNTS,
    weights=st.lists(st.integers(1, 1000), min_size=1, max_size=3),
    bound=st.sampled_from([2.0**-100, 8.0, 1024.0, 2.0**127]),
    strategy_name=st.sampled_from(["FedAvg", "DiLoCo"]),
    fine=st.booleans(),
)
def test_the_sum_and_the_next_model(
    compare: Compare,
    dtype: str,
    kinds: tuple[str, str],
    seed: int,
    count: int,
    weights: list[int],
    bound: float,
    strategy_name: str,
    fine: bool,
) -> None:
    layout = layout_of(count, dtype)

    def work() -> list[Any]:
        model = make_values(kinds[0], seed, count, dtype).view(np.uint8)
        masters = {dtype: model.view(dtype).astype(np.float32)} if dtype == "bfloat16" else {}
        strategy, sums, results = create(strategy_name, {}), Accumulator(layout), []
        for round_ in range(2):  # the second one overwrites a sum, and has momentum
            sums.reset(weight_bound=sum(weights) + 1, trained_bound=bound, fine=fine)
            for silo, weight in enumerate(weights):
                update = make_values(kinds[1], seed + 10 * round_ + silo, count, dtype)
                update[~(np.abs(update) <= bound)] = 0  # the server would refuse it
                sums.fold(update.view(np.uint8), weight)
            step = next_model(model, layout, sums, strategy, Aggregate(sums.weight, len(weights), {}), model, masters)
            results += [step.finite, step.norm, sums.mean(0, 0, count).copy(), model.copy()]
        return [*results, *masters.values(), *strategy.state().values()]

    calls = compare(work)
    assert calls["add_to_sum"] == (0 if fine else 2 * len(weights))
    assert calls["move_weights"] == 2
    assert calls["step_nesterov"] == (2 if strategy_name == "DiLoCo" else 0)
    assert calls["round_master"] == (2 if dtype == "bfloat16" else 0)


def test_numpy_gets_only_the_rare_blocks(compare: Compare, dtype: str) -> None:
    compare(list)  # leaves the loops on
    trained, zeros = make_values("normal", 0, 5000, dtype), np.zeros(5000, "bfloat16")
    encoded = np.empty(codecs.encoded_length("int4", layout_of(5000, dtype)), np.uint8)
    assert loops.encode_update(trained, zeros.astype(dtype), zeros.copy(), 1024, encoded) == (4096, 4 * 544)
    assert loops.decode(encoded, trained).values == 4096
    assert loops.advance_weights(np.ones(5000, np.float32), trained, encoded).values == 4096
    trained[3000] = np.nan
    assert loops.encode_update(trained, zeros.astype(dtype), zeros.copy(), 1024, encoded).values == 2048


@pytest.mark.parametrize(("value", "fault"), [(np.nan, "NOT_FINITE"), (-np.inf, "NOT_FINITE"), (2000, "OUT_OF_RANGE")])
def test_a_bad_update_is_still_refused(compare: Compare, dtype: str, value: float, fault: str) -> None:
    layout, zeros = layout_of(4096, dtype), np.zeros(4096, "bfloat16")
    trained = make_values("normal", 0, 4096, dtype)
    trained[1500] = value

    def work() -> list[np.ndarray]:
        update = decode_update(encode_update(trained, zeros.astype(dtype), zeros, 1024.0)[0], layout)
        assert examine(update, layout, 1024.0).fault == fault
        return [update]

    assert compare(work)["decode"]


def test_several_threads_give_the_same_bits(compare: Compare, dtype: str, monkeypatch: pytest.MonkeyPatch) -> None:
    count = 3 * 2**18 + 1030
    trained, received = (make_values("normal", seed, count, dtype) for seed in (0, 1))
    threads = iter([1, 4])

    def work() -> list[np.ndarray]:
        monkeypatch.setattr(cores, "_threads", next(threads))
        encoded, residual = encode_update(trained, received, np.zeros(count, "bfloat16"), 1024.0)
        model = received.copy().view(np.uint8)
        list(model_difference.apply(layout_of(count, dtype), model, encoded))
        return [encoded, residual, model]

    assert compare(work)["encode_update"] == 4


def test_scratch_memory_is_erased(compare: Compare, dtype: str) -> None:
    compare(list)
    kernel, scratch = compiler.Kernel("decode", dtype), []
    decode = compiler.compiled[kernel]
    compiler.compiled[kernel] = lambda *arguments: scratch.extend((arguments[0], *arguments[2:])) or decode(*arguments)
    layout = layout_of(4096, dtype)
    update = decode_update(codecs.encoded("int4", layout, np.ones(4096, dtype).view(np.uint8)), layout)
    assert update.any()
    assert scratch
    assert not any(array.any() for array in scratch), "a copy of the encoded update, its values and its levels"
