"""A tf.data.Dataset whose inferred count may be wrong gets a notice.

TensorFlow is no dependency. The tests use it if it is installed, and otherwise a stand-in with its class names.
"""

import importlib.util
import sys
from types import SimpleNamespace

import numpy as np
import pytest

import umbel
from umbel.frameworks.common.adapter import Adapter
from umbel.frameworks.common.examples import size_of
from umbel.sdk.context import call_of

pytestmark = pytest.mark.filterwarnings("ignore")

X, Y = np.zeros((10, 3)), np.zeros(10)


class Dataset:
    """The structure of a tf.data pipeline, without its data."""

    def __init__(self, element_spec, *inputs):
        self.element_spec, self._inputs = element_spec, lambda: inputs

    def __iter__(self):
        yield pytest.fail("the notice has read the data")

    @staticmethod
    def from_tensor_slices(arrays):
        return Dataset(tuple(array[0] for array in arrays))

    def __getattr__(self, method):
        if method in ("columns", "shape"):
            raise AttributeError(method)
        kind = type(f"_{method.title().replace('_', '')}Dataset", (Dataset,), {})
        return lambda *given: kind(self.element_spec, self, *(other for other in given if isinstance(other, Dataset)))


class ScalarShape(tuple):
    def __bool__(self):
        return True


class Idle(Adapter):
    initial = _measure = None

    def _fit(self, parameters, ctx):
        self._examples.train(ctx)
        return umbel.Update(parameters)


@pytest.fixture
def tf(monkeypatch):
    if importlib.util.find_spec("tensorflow") is None:
        scalar = SimpleNamespace(shape=ScalarShape())
        stand_in = SimpleNamespace(data=SimpleNamespace(Dataset=Dataset), constant=lambda value: scalar)
        monkeypatch.setitem(sys.modules, "tensorflow", stand_in)
    return importlib.import_module("tensorflow")


def notices(train, held_out=None, num_examples=None):
    Idle(max, max, lambda: (train, held_out)).declare(num_examples, None).fit({}, ctx := umbel.Context())
    assert all("num_examples=" in remark.text for remark in call_of(ctx).report.remarks)
    return [remark.about for remark in call_of(ctx).report.remarks]


@pytest.mark.parametrize(
    ("pipeline", "expected"),
    [
        (lambda rows: rows.shuffle(10), ["unbatched"]),
        (lambda rows: rows.batch(4).unbatch().cache(), ["unbatched"]),
        (lambda rows: rows.repeat(2).batch(4), ["repeated"]),
        (lambda rows: rows.batch(4).prefetch(1), []),
        (lambda rows: rows.padded_batch(4).concatenate(rows.batch(4)), []),
    ],
)
def test_a_doubtful_count_gets_a_notice_unless_it_is_declared(tf, pipeline, expected):
    dataset = pipeline(tf.data.Dataset.from_tensor_slices((X, X)))
    assert notices(dataset) == [f"{kind} training" for kind in expected]
    assert notices([(X, Y)], dataset) == [f"{kind} held-out" for kind in expected]
    assert notices(dataset, dataset, num_examples=len) == []


def test_rows_that_count_as_one_example_need_no_notice(tf):
    assert notices(tf.data.Dataset.from_tensor_slices((X, Y))) == []


def test_a_row_of_named_scalars_is_one_example(tf):
    assert size_of({"age": tf.constant(50), "weight": tf.constant(70)}) == 1
