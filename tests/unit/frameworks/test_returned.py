"""What a script's functions may return: the trained model, what a framework measured, other libraries' arrays."""

import copy
import itertools
import os
from collections import namedtuple
from dataclasses import dataclass

import numpy as np
import pandas
import pytest
import torch
from sklearn.cluster import MiniBatchKMeans
from sklearn.linear_model import LinearRegression, PoissonRegressor

import umbel.sklearn
from umbel import Client, Context, Unsupported, Update
from umbel.client.initial import make
from umbel.core.working_copy import WorkingCopy
from umbel.frameworks.common import examples as counting
from umbel.sdk.api import ReturnError
from umbel.sdk.step_counter import StepCounter
from umbel.tensors.layout import Layout

os.environ.setdefault("KERAS_BACKEND", "jax")


from contexts import make_context

import umbel.torch

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

Named = namedtuple("Named", "loss accuracy")


@dataclass
class Measured:
    loss: float
    accuracy: float


BATCHES = [(torch.ones(2, 1), torch.zeros(2, 1))] * 2


def line():
    return torch.nn.Linear(1, 1, bias=False)


def trained(train, strategy="FedAvg", evaluate=lambda module, batches: {}, held_out=BATCHES, **parameters):
    """Returns the update of a module with one weight, which begins at 1."""
    app = umbel.torch.federate(line, train, evaluate, lambda ctx: (BATCHES, held_out))
    context = Context(round=1, strategy=strategy, strategy_parameters=parameters)
    return app.fit({"weight": np.ones((1, 1), np.float32)}, context)


def stepped(module, batches):
    optimizer = torch.optim.SGD(module.parameters(), lr=0.5)
    for _ in batches:
        optimizer.zero_grad()
        module.weight.sum().backward()
        optimizer.step()
    return module, optimizer


def of_a_copy(module, batches):
    own = copy.deepcopy(module)
    stepped(own, batches)
    return own


def checkpoint(module, batches):
    module, optimizer = stepped(copy.deepcopy(module), batches)
    return {"optimizer": optimizer.state_dict(), "model_state_dict": module.state_dict(), "loss": 0.5}


@pytest.mark.parametrize(
    ("train", "metrics"),
    [
        (lambda module, batches: stepped(module, batches)[0], {}),
        (lambda module, batches: (*stepped(module, batches), 0.5), {"loss": 0.5}),
        (lambda module, batches: ({"accuracy": 0.5}, stepped(module, batches)[0]), {"accuracy": 0.5}),
        (of_a_copy, {}),
        (lambda module, batches: (of_a_copy(module, batches), 0.5), {"loss": 0.5}),
        (lambda module, batches: of_a_copy(module, batches).state_dict(), {}),
        (lambda module, batches: torch.compile(of_a_copy(module, batches)), {}),
        (checkpoint, {"loss": 0.5}),
    ],
    ids=[
        "module",
        "module, optimiser, loss",
        "metrics, module",
        "copy",
        "copy, loss",
        "state_dict",
        "compiled copy",
        "checkpoint",
    ],
)
def test_a_torch_script_may_return_the_module_that_it_trained(train, metrics):
    update = trained(train)
    assert (update.parameters["weight"].item(), update.metrics) == (0, metrics)


@pytest.mark.parametrize(
    ("returned", "metrics"),
    [
        ((0.5, {"accuracy": 1.0}), {"loss": 0.5, "accuracy": 1.0}),
        ([{"loss": 0.5}], {"loss": 0.5}),
        ((12, 0.5, {"train_loss": 0.5}), {"train_loss": 0.5}),
        (Measured(0.5, 1.0), {"loss": 0.5, "accuracy": 1.0}),
        (Named(0.5, 1.0), {"loss": 0.5, "accuracy": 1.0}),
    ],
    ids=["loss and others", "one loader", "Trainer.train", "dataclass", "named tuple"],
)
def test_metrics_by_name_may_stand_beside_numbers(returned, metrics):
    measure = lambda module, batches: returned  # noqa: E731
    assert trained(measure).metrics == metrics
    app = umbel.torch.federate(torch.nn.Linear(1, 1), measure, measure, lambda ctx: (BATCHES, BATCHES))
    assert app.evaluate({"weight": np.ones((1, 1)), "bias": np.zeros(1)}, Context()).metrics == metrics


class Wrapper(torch.nn.Module):
    def __init__(self, wrapped):
        super().__init__()
        self.wrapped = wrapped


def by_hand(module, batches):
    with torch.no_grad():
        module.weight -= len(list(batches)) * 0.5
    return Wrapper(module)


@pytest.mark.parametrize(
    "train",
    [
        by_hand,
        lambda module, batches: stepped(Wrapper(module).wrapped, batches) and Wrapper(copy.deepcopy(module)),
        lambda module, batches: (stepped(module, batches)[0], torch.nn.Linear(5, 5)),
        lambda module, batches: stepped(module, batches) and torch.nn.Linear(5, 5),
    ],
    ids=["wrapper", "copy in a wrapper", "beside another", "only another"],
)
def test_a_module_that_was_trained_itself_may_return_another(train):
    assert trained(train).parameters["weight"].item() == 0


def test_another_model_than_the_given_one_is_refused():
    with pytest.raises(ReturnError, match=r"returned a Linear with another shape of 'weight'"):
        trained(lambda module, batches: torch.nn.Linear(3, 1))
    with pytest.raises(ReturnError, match=r"returned a ReLU without 'weight'"):
        trained(lambda module, batches: torch.nn.ReLU())


def test_a_copy_cannot_get_the_proximal_term():
    with pytest.raises(Unsupported, match="FedProx needs the module that was passed to `train`"):
        trained(of_a_copy, "FedProx", mu=0.1)


def test_a_silo_without_held_out_examples_trains_and_does_not_evaluate():
    assert trained(lambda module, batches: None, held_out=None).parameters["weight"].item() == 1
    app = umbel.torch.federate(torch.nn.Linear(1, 1), stepped, stepped, lambda ctx: (BATCHES, None))
    with pytest.raises(Unsupported, match="no held-out examples"):
        app.evaluate({"weight": np.ones((1, 1)), "bias": np.zeros(1)}, Context())


ARRAYS = (np.ones((9, 2), np.float32), np.ones(9, int))
ITEMS = torch.utils.data.TensorDataset(torch.ones(9, 2), torch.ones(9))


HELD = {
    "pair": ARRAYS,
    "list": list(ARRAYS),
    "with weights": (*ARRAYS, np.ones(9)),
    "data set": ITEMS,
    "items": list(ITEMS),
    "one batch": [ARRAYS],
    "inputs": [ARRAYS[0]],
    "two batches of inputs": (ARRAYS[0][:4], ARRAYS[0][:5]),
    "texts": [np.ones((3, length)) for length in (4, 5, 6)],
}


TABLE = pandas.DataFrame({"age": range(9), "price": range(9)})
TEXTS = [f"text {number}" for number in range(9)]
AT_ONCE = {
    "table": TABLE,
    "arrays by name": {"x": ARRAYS[0], "y": ARRAYS[1]},
    "texts and labels": (TEXTS, ARRAYS[1]),
    "inputs and a list": (ARRAYS[0], [0] * 9),
    "column and labels": (TABLE["age"], ARRAYS[1]),
    "two columns": (TABLE["age"], TABLE["price"]),
    "inputs as targets": (ARRAYS[0], ARRAYS[0].copy()),
    "tensor as targets": (ITEMS.tensors[0],) * 2,
}
LOADER = torch.utils.data.DataLoader(ITEMS, 4)
SAMPLED = torch.utils.data.BatchSampler(torch.utils.data.SequentialSampler(ITEMS), 4, False)


class Windows(torch.utils.data.Dataset):
    """Slices raise no IndexError, so iterating over this never ends."""

    def __len__(self):
        return 9

    def __getitem__(self, index):
        return torch.arange(12)[index : index + 4], torch.ones(1)


ALONE = {
    "part of a data set": torch.utils.data.Subset(torch.utils.data.TensorDataset(torch.ones(20, 2)), range(9)),
    "windows": Windows(),
    "data set with a column of targets": torch.utils.data.TensorDataset(torch.ones(9, 2), torch.ones(9, 1)),
    "sampler of batches": torch.utils.data.DataLoader(ITEMS, sampler=SAMPLED, batch_size=None),
    "loaders by name": {"labelled": LOADER, "unlabelled": LOADER},
    "two loaders": (LOADER, LOADER),
    "batches with a name": [{"meta": "site", "none": None, "x": torch.ones(3, 2)}] * 3,
    "batches that begin with a name": [("site", torch.ones(3, 2), torch.ones(3))] * 3,
    "packed": [(torch.nn.utils.rnn.pack_sequence([torch.ones(2, 1)] * 9), torch.ones(9))],
    "inputs": ARRAYS[0],
    "texts": TEXTS,
    "texts by name": [{"text": text, "label": 0} for text in TEXTS],
    "split tensor": torch.ones(9, 2).split(3),
    "batches of texts": [TEXTS[:3], TEXTS[3:6], TEXTS[6:]],
    "batches of lists": [[TEXTS[:4], [0] * 4], [TEXTS[4:], [0] * 5]],
}


@pytest.mark.parametrize(("name", "held"), AT_ONCE.items(), ids=AT_ONCE)
def test_all_examples_at_once_are_counted_and_are_one_step(name, held):
    seen = []
    first = {"table": "age", "arrays by name": "x"}.get(name, 0)
    app = umbel.torch.federate(line, lambda module, given: seen.append(given[first]), stepped, lambda: (held, held))
    assert app.num_examples(Context()) == 9
    counter = StepCounter()
    app.fit({"weight": np.ones((1, 1), np.float32)}, make_context(round=1, counter=counter))
    assert len(seen[0]) == 9
    assert (counter.done, counter.planned) == (1, 1)


@pytest.mark.parametrize("held", ALONE.values(), ids=ALONE)
def test_inputs_without_targets_are_counted(held):
    assert umbel.torch.federate(line, stepped, stepped, lambda: (held, None)).num_examples(Context()) == 9


def test_a_function_in_place_of_a_loader_is_refused():
    app = umbel.torch.federate(line, stepped, lambda *_: {}, lambda ctx: (lambda: iter(BATCHES), None))
    with pytest.raises(TypeError, match="`examples` returned a function, which has no batches"):
        app.num_examples(Context())


def test_a_stream_without_an_end_is_refused(monkeypatch):
    monkeypatch.setattr(counting, "STREAM_SECONDS", 0.01)
    endless = type("Endless", (), {"__iter__": lambda self: itertools.repeat(ARRAYS)})()
    with pytest.raises(TypeError, match="implement `__len__` on the dataset"):
        umbel.torch.federate(line, stepped, stepped, lambda: (endless, None)).num_examples(Context())


@pytest.mark.parametrize("held", HELD.values(), ids=HELD)
def test_examples_are_counted_however_they_are_held(held):
    seen = []
    app = umbel.torch.federate(line, lambda module, given: seen.append(list(given)), stepped, lambda: (held, None))
    assert app.num_examples(Context()) == 9
    counter = StepCounter()
    app.fit({"weight": np.ones((1, 1), np.float32)}, make_context(round=1, counter=counter))
    assert len(seen[0]) == len(held)
    steps = 1 if held is not ITEMS and len(held) > 1 and held[0] is ARRAYS[0] else len(held)
    assert (counter.done, counter.planned) == (steps, steps)


@pytest.mark.parametrize(
    "returned", [BATCHES[0][0], (BATCHES, BATCHES, BATCHES), {"train": BATCHES}, (None, BATCHES), ARRAYS]
)
def test_other_than_two_sets_of_batches_are_refused(returned):
    app = umbel.torch.federate(torch.nn.Linear(1, 1), stepped, stepped, lambda ctx: returned)
    with pytest.raises(TypeError, match=r"return two values: \(training batches, held-out batches or None\)"):
        app.num_examples(Context())


X = np.random.default_rng(0).normal(size=(50, 4))
LINE = X @ [1.0, -2.0, 0.5, 3.0]


def regression(model, targets, **more):
    """Returns what one round of a scikit-learn script learns."""
    fit = lambda model, batches: model.fit(*batches[0])  # noqa: E731
    app = umbel.sklearn.federate(
        model, fit, lambda *_: {}, lambda ctx: ([(X, targets)], None), features=4, classes=None, **more
    )
    return app.fit(app.initial(Context()), Context(round=1)).parameters["coef_"]


class LeastSquares(LinearRegression):
    """Umbel refuses LinearRegression, but cannot know whether a subclass continues from the received weights."""


def test_regressors_take_targets_as_scikit_learn_does():
    np.testing.assert_allclose(regression(LeastSquares(), LINE), [1, -2, 0.5, 3])
    np.testing.assert_allclose(regression(LeastSquares(), LINE[:, None]), [1, -2, 0.5, 3])
    two = regression(LeastSquares(), np.stack([LINE, -LINE], 1), outputs=2)
    np.testing.assert_allclose(two, [[1, -2, 0.5, 3], [-1, 2, -0.5, -3]], rtol=1e-6)
    np.testing.assert_allclose(regression(PoissonRegressor(alpha=0), np.exp(LINE / 4)) * 4, [1, -2, 0.5, 3], rtol=0.01)
    with pytest.raises(ReturnError, match="outputs=2"):
        regression(LeastSquares(), np.stack([LINE, -LINE], 1))


def test_clusters_have_no_mean():
    with pytest.raises(Unsupported, match="MiniBatchKMeans has no weights that could be averaged"):
        regression(MiniBatchKMeans(3), LINE)


@pytest.mark.parametrize(
    ("returned", "metrics"),
    [
        (lambda tree, loss: tree, {}),
        (lambda tree, loss: (tree, loss), {"loss": 0.5}),
        (lambda tree, loss: (loss, tree), {"loss": 0.5}),
        (lambda tree, loss: (tree, {"momentum": tree, "other": 1}, loss), {"loss": 0.5}),
    ],
    ids=["tree", "tree, loss", "loss, tree", "tree, state, loss"],
)
def test_a_jax_script_returns_its_parameters_in_any_place(returned, metrics):
    import jax.numpy as jnp

    import umbel.jax

    add = lambda tree, batches: returned({"w": tree["w"] + len(list(batches))}, 0.5)  # noqa: E731
    for first in ({"w": jnp.zeros(2)}, lambda: {"w": jnp.zeros(2)}, lambda key: {"w": jnp.zeros(2)}):
        app = umbel.jax.federate(first, add, lambda *_: {}, lambda ctx: (BATCHES, None))
        update = app.fit({n: np.array(v) for n, v in app.initial(Context()).items()}, Context(round=1))
        assert (np.asarray(update.parameters["w"]).tolist(), update.metrics) == ([2, 2], metrics)
    app = umbel.jax.federate(first, lambda *_: 0.5, lambda *_: {}, lambda ctx: (BATCHES, None))
    with pytest.raises(ReturnError, match="`train` returned float; return the new parameters"):
        app.fit({"w": np.zeros(2)}, Context(round=1))


def test_a_jax_module_may_have_functions_and_settings_in_it():
    import jax
    import jax.numpy as jnp

    import umbel.jax

    class Module:
        def __init__(self, w, rate, act, off):
            self.w, self.rate, self.act, self.off = w, rate, act, off

    key = jax.tree_util.GetAttrKey
    names = ("w", "rate", "act", "off")
    jax.tree_util.register_pytree_with_keys(
        Module, lambda m: ([(key(n), getattr(m, n)) for n in names], None), lambda _, leaves: Module(*leaves)
    )

    def train(module, batches):
        assert (module.rate, module.act, module.off) == (0.5, jax.nn.relu, False)
        return jax.tree.map(lambda leaf: leaf + 1 if isinstance(leaf, jax.Array) else leaf, module)

    first = Module(jnp.zeros(2), 0.5, jax.nn.relu, False)
    app = umbel.jax.federate(first, train, lambda *_: {}, lambda ctx: (BATCHES, None))
    assert list(app.initial(Context())) == ["w"]
    update = app.fit({"w": np.zeros(2, np.float32)}, Context(round=1))
    assert {name: array.tolist() for name, array in update.parameters.items()} == {"w": [1, 1]}


def test_a_keras_script_may_return_what_keras_returned():
    import keras

    import umbel.keras

    def network():
        model = keras.Sequential([keras.Input((4,)), keras.layers.Dense(1, kernel_initializer="zeros", name="line")])
        model.compile(keras.optimizers.SGD(0.01), "mse", metrics=["mae"])
        return model

    x, y = X.astype(np.float32), LINE.astype(np.float32)
    given = network()
    scripts = {
        "fit": lambda model, batches: model.fit(x, y, verbose=0, batch_size=50, shuffle=False),
        "history": lambda model, batches: model.fit(x, y, verbose=0, batch_size=50, shuffle=False).history,
        "batch": lambda model, batches: model.train_on_batch(x, y),
        "by name": lambda model, batches: model.train_on_batch(x, y, return_dict=True),
    }
    for source in (network, given):
        for train in scripts.values():
            evaluate = lambda model, batches: model.evaluate(x, y, verbose=0)  # noqa: E731
            app = umbel.keras.federate(source, train, evaluate, lambda ctx: ([(x, y)], [(x, y)]))
            first = {name: np.zeros_like(array) for name, array in app.initial(Context()).items()}
            update = app.fit(first, Context(round=1))
            mse, mae = float(np.mean(LINE**2)), float(np.mean(abs(LINE)))
            assert update.metrics == pytest.approx({"loss": mse, "mae": mae}, rel=1e-4)
            after = app.evaluate(update.parameters, Context()).metrics
            assert after.keys() == {"loss", "mae"}
            assert after["loss"] < mse


def test_a_keras_script_may_return_the_weights_of_a_copy():
    import keras

    import umbel.keras

    def train(model, batches):
        clone = keras.models.clone_model(model)
        clone.set_weights([array + 2 for array in model.get_weights()])
        return clone.get_weights(), len(batches), {"loss": 0.5}

    network = keras.Sequential([keras.Input((4,)), keras.layers.Dense(1, name="line")])
    app = umbel.keras.federate(network, train, lambda *_: {}, lambda ctx: (BATCHES, None))
    first = {name: np.zeros_like(array) for name, array in app.initial(Context()).items()}
    update = app.fit(first, Context(round=1))
    assert (update.parameters["line.bias"].tolist(), update.metrics) == ([2], {"loss": 0.5})


class Tensors(Client):
    def initial(self, ctx):
        return {"w": torch.nn.Parameter(torch.zeros(2)), "half": torch.ones(1, dtype=torch.bfloat16), "n": 1.0}

    def num_examples(self, ctx):
        return 1

    def fit(self, parameters, ctx):
        return Update({"w": torch.nn.Parameter(torch.full((2,), 3.0)), "half": torch.full((1,), 2.0), "n": 4})


def test_tensors_and_whole_numbers_are_taken_from_any_client():
    first = make(Tensors(), 0, {}).arrays
    down = Layout.of(first)
    working = WorkingCopy(down, (), down.empty(), down.empty())
    down.pack(first, working.model)
    working.parameters({})
    working.take(Tensors().fit({}, Context()), {})
    found = {name: array.astype(float).tolist() for name, array in down.views(working._working).items()}
    assert found == {"w": [3, 3], "half": [2], "n": 4}
