"""The mean of buffers, against exact fractions."""

from fractions import Fraction

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from umbel.aggregation.value_sum import ValueSum, integer_weights

VALUES = st.floats(allow_nan=False, allow_infinity=False)
EXAMPLES = st.integers(1, 10**9)
SILOS = st.lists(st.tuples(VALUES, EXAMPLES), min_size=1, max_size=8)
ALL = slice(None)


def mean(silos: list[tuple[float, int]], at_once: int = 1) -> float:
    values, examples = np.array(silos).T
    weights, total = integer_weights(examples, examples.sum()), ValueSum(1)
    for start in range(0, len(silos), at_once):
        total.add(values[start : start + at_once, None], weights[start : start + at_once], ALL)
    return total.mean(int(weights.sum()), ALL).item()


@given(SILOS)
def test_the_mean_is_right_and_lies_between_the_values(silos):
    values = [value for value, _ in silos]
    exact = sum(Fraction(value) * n for value, n in silos) / sum(n for _, n in silos)
    final_rounding = abs(exact) / 2**52
    dropped_digits = Fraction(max(map(abs, values))) / 2**71
    smallest_float = Fraction(5e-324)
    allowed = final_rounding + dropped_digits + smallest_float
    assert abs(Fraction(mean(silos)) - exact) <= allowed
    assert min(values) <= mean(silos) <= max(values)


@given(VALUES, st.lists(EXAMPLES, min_size=1, max_size=8))
def test_the_mean_of_equal_values_is_that_value(value, examples):
    assert mean([(value, n) for n in examples]) == value


@given(SILOS, st.randoms())
def test_neither_order_nor_batches_change_a_bit(silos, random):
    assert mean(silos) == mean(random.sample(silos, len(silos))) == mean(silos, at_once=3)
