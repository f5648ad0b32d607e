"""The clients that `federate` makes from a script's functions, in each framework."""

import os

import numpy as np
import pytest
from contexts import end_time, make_context

from umbel import Buffer, Context, Dataset, Unsupported
from umbel.sdk.seeding import seed_globals
from umbel.sdk.step_counter import StepCounter

os.environ.setdefault("KERAS_BACKEND", "jax")

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

DRAW = np.random.default_rng(0)
X = DRAW.normal(size=(60, 4)).astype(np.float32)
Y = (X @ [1.0, -2.0, 0.5, 3.0] > 0).astype(np.int64)
TRAIN = [(X[i : i + 10], Y[i : i + 10]) for i in range(0, 50, 10)]
TEST = [(X[50:], Y[50:])]


def examples(ctx):
    return TRAIN, TEST


def context(counter=None, **more):
    config = {"epochs": 3} | more.pop("config", {})
    more = {"round": 1, "silo": "a", "dataset": Dataset("d")} | more
    return make_context(config=config, counter=counter or StepCounter(), **more)


def torch_app(train_hook=lambda: None, lr=0.1):
    import torch

    import umbel.torch

    def network():
        return torch.nn.Sequential(
            torch.nn.Linear(4, 8), torch.nn.BatchNorm1d(8), torch.nn.ReLU(), torch.nn.Linear(8, 2)
        )

    def train(model, batches):
        optimizer = torch.optim.SGD(model.parameters(), lr=lr)
        loss = None
        for x, y in batches:
            optimizer.zero_grad()
            loss = torch.nn.functional.cross_entropy(model(torch.tensor(x)), torch.tensor(y))
            loss.backward()
            optimizer.step()
            train_hook()
        return None if loss is None else loss.item()

    def evaluate(model, batches):
        scores = torch.cat([model(torch.tensor(x)) for x, _ in batches])
        y = torch.cat([torch.tensor(y) for _, y in batches])
        loss = torch.nn.functional.cross_entropy(scores, y).item()
        return {"loss": loss, "accuracy": (scores.argmax(1) == y).float().mean().item()}

    return umbel.torch.federate(network, train, evaluate, examples)


def sklearn_app(train_hook=lambda: None):
    from sklearn.linear_model import SGDClassifier
    from sklearn.metrics import log_loss

    import umbel.sklearn

    def train(model, batches):
        for x, y in batches:
            model.partial_fit(x, y, classes=[0, 1])
            train_hook()

    def evaluate(model, batches):
        x, y = (np.concatenate(part) for part in zip(*batches, strict=True))
        return {"loss": log_loss(y, model.predict_proba(x), labels=[0, 1]), "accuracy": model.score(x, y)}

    model = SGDClassifier(loss="log_loss", learning_rate="constant", eta0=0.1)
    return umbel.sklearn.federate(model, train, evaluate, examples, features=4, classes=[0, 1], dtype=np.float32)


def jax_app(train_hook=lambda: None):
    import jax
    import jax.numpy as jnp

    import umbel.jax

    def initial(key):
        return {"layers": [{"w": jax.random.normal(key, (4, 2)), "b": jnp.zeros(2)}]}

    def loss(parameters, x, y):
        scores = x @ parameters["layers"][0]["w"] + parameters["layers"][0]["b"]
        return -jnp.mean(jax.nn.log_softmax(scores)[jnp.arange(len(y)), y])

    def train(parameters, batches):
        value = 0.0
        for x, y in batches:
            value, gradient = jax.value_and_grad(loss)(parameters, x, y)
            parameters = jax.tree.map(lambda p, g: p - 0.1 * g, parameters, gradient)
            train_hook()
        return parameters, {"loss": float(value)}

    def evaluate(parameters, batches):
        x, y = (np.concatenate(part) for part in zip(*batches, strict=True))
        scores = x @ parameters["layers"][0]["w"] + parameters["layers"][0]["b"]
        return {"loss": float(loss(parameters, x, y)), "accuracy": float((scores.argmax(1) == y).mean())}

    return umbel.jax.federate(initial, train, evaluate, examples)


def keras_app(train_hook=lambda: None):
    import keras

    import umbel.keras

    def network():
        layers = [keras.Input((4,)), keras.layers.Dense(8, name="hidden"), keras.layers.BatchNormalization(name="norm")]
        layers += [keras.layers.Dropout(0.1), keras.layers.Dense(2, name="head")]
        model = keras.Sequential(layers)
        loss = keras.losses.SparseCategoricalCrossentropy(from_logits=True)
        model.compile(optimizer=keras.optimizers.Adam(0.01), loss=loss, metrics=["accuracy"])
        return model

    def train(model, batches):
        for x, y in batches:
            model.train_on_batch(x, y)
            train_hook()

    def evaluate(model, batches):
        x, y = (np.concatenate(part) for part in zip(*batches, strict=True))
        return model.evaluate(x, y, verbose=0, return_dict=True)

    return umbel.keras.federate(network, train, evaluate, examples)


APPS = {"torch": torch_app, "sklearn": sklearn_app, "jax": jax_app, "keras": keras_app}
every = pytest.mark.parametrize("make", APPS.values(), ids=APPS)


def initial(app):
    """Returns the initial parameters as the first `fit` gets them."""
    made = app.initial(Context(config={"epochs": 3}))
    return {name: np.array(value.array if isinstance(value, Buffer) else value) for name, value in made.items()}


def copies(parameters):
    return {name: array.copy() for name, array in parameters.items()}


@every
def test_training_lowers_the_loss_and_keeps_names_shapes_and_types(make):
    app = make()
    first = initial(app)
    update = app.fit(copies(first), context())
    trained = {name: np.array(array) for name, array in update.parameters.items()}
    assert {n: (a.shape, a.dtype) for n, a in trained.items()} == {n: (a.shape, a.dtype) for n, a in first.items()}
    before, after = (app.evaluate(copies(p), context()).metrics["loss"] for p in (first, trained))
    assert after < before


@every
def test_counts_examples_and_steps(make):
    app, counter = make(), StepCounter()
    assert app.num_examples(context()) == 50
    assert app.evaluate(initial(app), context()).num_examples == 10
    app.fit(initial(app), context(counter))
    assert (counter.done, counter.planned) == (15, 15)


@every
def test_ends_at_wrap_up(make):
    counter = StepCounter()
    app = make(train_hook=lambda: end_time(counter) if counter.done == 6 else None)
    app.fit(initial(app), context(counter))
    assert (counter.done, counter.planned) == (7, 15)


@every
def test_a_round_depends_only_on_its_inputs(make):
    app = make()
    first = initial(app)
    runs = []
    for _ in range(2):
        np.random.seed(1)
        if make is torch_app:
            import torch

            torch.manual_seed(1)
        update = app.fit(copies(first), context())
        runs.append({name: np.array(array) for name, array in update.parameters.items()})
    for name, array in runs[0].items():
        np.testing.assert_array_equal(array, runs[1][name])


@every
def test_the_training_loss_uses_the_training_batches(make):
    app = make()
    assert app.training_loss(initial(app), context()) > 0


def test_torch_marks_the_buffers_of_batch_norm():
    made = torch_app().initial(Context())
    assert {n for n, v in made.items() if isinstance(v, Buffer)} == {
        "1.running_mean",
        "1.running_var",
        "1.num_batches_tracked",
    }


def test_keras_marks_the_buffers_and_names_weights_by_layer():
    made = keras_app().initial(Context())
    assert {n for n, v in made.items() if isinstance(v, Buffer)} == {"norm.moving_mean", "norm.moving_variance"}
    assert {"hidden.kernel", "hidden.bias", "head.kernel", "head.bias"} < set(made)


def test_jax_names_tensors_by_their_path():
    assert set(jax_app().initial(Context())) == {"layers.0.w", "layers.0.b"}


def test_a_torch_module_keeps_the_weights_it_has():
    import torch

    import umbel.torch

    module = torch.nn.Linear(2, 1)
    app = umbel.torch.federate(module, lambda m, b: None, lambda m, b: {}, examples)
    np.testing.assert_array_equal(app.initial(Context())["weight"], module.weight.detach().numpy())


def test_a_factory_with_an_argument_gets_the_context():
    import torch

    import umbel.torch

    app = umbel.torch.federate(lambda ctx: torch.nn.Linear(ctx.config["n"], 1), None, None, examples)
    assert app.initial(Context(config={"n": 5}))["weight"].shape == (1, 5)


def test_a_data_loader_is_counted_by_its_sampler():
    import torch
    from torch.utils.data import DataLoader, SubsetRandomSampler, TensorDataset

    from umbel.frameworks.common.examples import Examples

    count = Examples(examples).count

    data = TensorDataset(torch.zeros(10, 2))
    assert count(DataLoader(data, 4)) == 10
    assert count(DataLoader(data, 4, sampler=SubsetRandomSampler(range(7)))) == 7
    assert count([{"x": [0, 0], "y": [1, 1]}]) == 2


@pytest.mark.parametrize("strategy", ["FedProx", "FedNova"])
def test_torch_adds_the_proximal_term_at_every_step(strategy):
    """One linear weight, gradient 1 a step: w ← w − lr·(1 + μ·(w − x)), from x = 0."""
    import torch

    import umbel.torch

    def train(module, batches):
        optimizer = torch.optim.SGD(module.parameters(), lr=0.1)
        for _ in batches:
            optimizer.zero_grad()
            module.weight.sum().backward()
            optimizer.step()

    app = umbel.torch.federate(lambda: torch.nn.Linear(1, 1, bias=False), train, None, examples)
    ctx = context(config={"epochs": 1}, strategy=strategy, strategy_parameters={"mu": 2.0})
    trained = app.fit({"weight": np.zeros((1, 1), np.float32)}, ctx).parameters["weight"]
    w = 0.0
    for _ in TRAIN:
        w -= 0.1 * (1 + 2.0 * w)
    assert trained.item() == pytest.approx(w, rel=1e-6)
    plain = app.fit({"weight": np.zeros((1, 1), np.float32)}, context(config={"epochs": 1})).parameters["weight"]
    assert plain.item() == pytest.approx(-0.5, rel=1e-6)


@pytest.mark.parametrize("strategy", ["FedProx", "FedNova"])
@pytest.mark.parametrize("make", [sklearn_app, jax_app, keras_app])
def test_an_adapter_that_cannot_add_the_proximal_term_declines(make, strategy):
    app = make()
    with pytest.raises(Unsupported, match=f"proximal term that {strategy} has"):
        app.fit(initial(app), context(strategy=strategy, strategy_parameters={"mu": 0.1}))


def test_parameters_of_jax_may_be_made_with_numpy():
    """They may use the key or numpy's own generator. Making them does not change the random numbers that a silo draws
    later."""
    import jax

    import umbel.jax

    def initial_by_numpy(key):
        own = np.random.default_rng(int(jax.random.randint(key, (), 0, 1000)))
        return {"w": own.normal(size=(4, 2)).astype(np.float32), "b": np.random.rand(2), "n": np.int64(3)}

    def train(parameters, batches):
        return {**parameters, "b": parameters["b"] + np.random.rand()}

    app = umbel.jax.federate(initial_by_numpy, train, None, examples)
    first = initial(app)
    assert first["w"].shape == (4, 2)
    assert initial(app)["w"].tolist() == first["w"].tolist()
    trained = []
    for _ in range(2):
        seed_globals(0, 1, "a")  # as before every call
        trained.append(app.fit(first, context()).parameters)
    assert trained[0]["n"] == 3
    assert np.all(trained[0]["b"] > first["b"])
    for name, array in first.items():
        np.testing.assert_array_equal(trained[0][name], trained[1][name], strict=True)
        assert trained[0][name].shape == array.shape


def test_an_iterator_of_examples_is_refused_since_it_lasts_one_pass():
    import umbel.jax

    app = umbel.jax.federate(None, None, None, lambda ctx: (iter(TRAIN), TEST))
    with pytest.raises(TypeError, match="exhausted after one pass"):
        app.num_examples(context())


def test_a_perceptron_of_scikit_learn_has_layers():
    from sklearn.neural_network import MLPClassifier

    import umbel.sklearn

    app = umbel.sklearn.federate(
        MLPClassifier((8,)),
        lambda m, b: [m.partial_fit(x, y, classes=[0, 1]) for x, y in b] and None,
        lambda m, b: {"accuracy": m.score(X, Y)},
        examples,
        features=4,
        classes=[0, 1],
        dtype=np.float32,
    )
    first = initial(app)
    assert set(first) == {"coefs_.0", "coefs_.1", "intercepts_.0", "intercepts_.1"}
    trained = app.fit(copies(first), context(config={"epochs": 30})).parameters
    before, after = (app.evaluate(copies(p), context()).metrics["accuracy"] for p in (first, trained))
    assert after > before


def test_keras_trains_by_fit_with_callbacks_on_a_data_set_of_its_own():
    import keras

    import umbel.keras

    class Data(keras.utils.PyDataset):
        def __len__(self):
            return len(TRAIN)

        def __getitem__(self, index):
            return TRAIN[index]

    def network():
        model = keras.Sequential([keras.Input((4,)), keras.layers.Dense(2)])
        model.compile(keras.optimizers.SGD(0.5), keras.losses.SparseCategoricalCrossentropy(from_logits=True))
        return model

    def train(model, batches):
        halved = keras.callbacks.LearningRateScheduler(lambda epoch, rate: rate / 2)
        history = model.fit(batches, epochs=2, callbacks=[halved], verbose=0).history
        rates.append(float(model.optimizer.learning_rate))
        return history["loss"][-1]

    rates = []
    counter = StepCounter()
    app = umbel.keras.federate(network, train, lambda model, batches: {}, lambda ctx: (Data(), TEST))
    made = initial(app)
    assert app.num_examples(context()) == 50
    first = app.fit(copies(made), context(counter, config={"epochs": 1}))
    second = app.fit(copies(dict(first.parameters)), context(config={"epochs": 1}))
    assert second.metrics["loss"] < first.metrics["loss"]
    assert rates == [0.125, 0.125]
    assert counter.done >= len(TRAIN)
    assert not counter.partial


def test_a_keras_fit_ends_at_wrap_up():
    import keras

    import umbel.keras

    class Data(keras.utils.PyDataset):
        def __len__(self):
            return 1000

        def __getitem__(self, index):
            return TRAIN[index % len(TRAIN)]

    def network():
        model = keras.Sequential([keras.Input((4,)), keras.layers.Dense(1)])
        model.compile("sgd", "mse")
        return model

    counter = StepCounter()
    stop = keras.callbacks.LambdaCallback(on_train_batch_end=lambda batch, logs: end_time(counter))
    app = umbel.keras.federate(
        network,
        lambda model, batches: model.fit(batches, callbacks=[stop], verbose=0) and None,
        lambda model, batches: {},
        lambda ctx: (Data(), TEST),
    )
    app.fit(initial(app), context(counter))
    assert 0 < counter.done < 100
    assert counter.partial


def test_a_keras_model_without_weights_is_refused_with_a_remedy():
    import keras

    import umbel.keras

    class Network(keras.Model):
        def __init__(self):
            super().__init__()
            self.out = keras.layers.Dense(1)

        def call(self, x):
            return self.out(x)

    def network():
        model = Network()
        model.build((None, 4))
        return model

    app = umbel.keras.federate(network, None, None, examples)
    with pytest.raises(ValueError, match=r"no weights yet; .* call it on a batch"):
        app.initial(context())
